use zklock_testkit::MariaDb;

use crate::support::Outcome;

#[path = "transaction.rs"]
mod transaction;

type Database = sqlx::MySql;

/// Returns the URL of a new database, and a value that must be kept alive while the database is in
/// use.
async fn create() -> Outcome<(String, impl Sized)> {
    Ok((MariaDb::shared().await?.create_database("testing").await?, ()))
}
