use zklock_testkit::Postgres;

use crate::support::Outcome;

#[path = "transaction.rs"]
mod transaction;

type Database = sqlx::Postgres;

/// The address of a new database, and what must be kept while it is used.
async fn create() -> Outcome<(String, impl Sized)> {
    Ok((Postgres::shared().await?.create_database("testing").await?, ()))
}
