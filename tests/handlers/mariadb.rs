use zklock::sqlx;
use zklock_testkit::MariaDb;

#[path = "cases/after_commit.rs"]
mod after_commit;
#[path = "cases/idle_limit.rs"]
mod idle_limit;
#[path = "cases/retrying.rs"]
mod retrying;

type Db = sqlx::MySql;
type Connection = sqlx::MySqlConnection;

/// A statement that fails at once if another transaction has updated `orders`.
const NO_WAIT: &str = "SELECT id FROM orders FOR UPDATE NOWAIT";

const IDLE_FOR_TWO_MINUTES: &str = "SET idle_transaction_timeout = 120";
const BEGIN_READ_ONLY: &str = "START TRANSACTION READ ONLY";

/// Returns the URL of a new database, which exists as long as the second value.
pub(crate) async fn database() -> anyhow::Result<(String, impl Sized)> {
    let server = MariaDb::shared().await?;
    Ok((server.create_database("handlers").await?, server))
}
