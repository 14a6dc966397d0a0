use zklock_testkit::MariaDb;

use crate::support::Outcome;

#[path = "transaction.rs"]
mod transaction;

type Database = sqlx::MySql;

/// The address of a new database, and what must be kept while it is used.
async fn create() -> Outcome<(String, impl Sized)> {
    Ok((MariaDb::shared().await?.create_database("testing").await?, ()))
}
