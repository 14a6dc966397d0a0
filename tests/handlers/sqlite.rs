use zklock::sqlx;
use zklock_testkit::Folder;

#[path = "cases/after_commit.rs"]
mod after_commit;
#[path = "cases/retrying.rs"]
mod retrying;

type Db = sqlx::Sqlite;
type Connection = sqlx::SqliteConnection;

/// A statement that fails at once if another transaction has updated `orders`.
const NO_WAIT: &str = "PRAGMA busy_timeout = 0; DELETE FROM orders";

const BEGIN_READ_ONLY: &str = "PRAGMA query_only = 1; BEGIN";

/// Returns the URL of a new database, which exists as long as the second value.
pub(crate) async fn database() -> anyhow::Result<(String, impl Sized)> {
    let folder = Folder::create("handlers")?;
    Ok((format!("sqlite:{}?mode=rwc", folder.path().join("shop.db").display()), folder))
}
