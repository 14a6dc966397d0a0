//! The databases and pools of the payments on PostgreSQL.

use zklock::sqlx::{self, Pool, postgres::PgPoolOptions};
use zklock_fixtures::Outcome;
use zklock_testkit::PgBouncer;

/// Creates an empty database and returns its URL.
pub(crate) async fn create() -> Outcome<String> {
    Ok(PgBouncer::database_if_asked("once").await?)
}

pub(crate) async fn pool(url: &str, size: u32) -> Outcome<Pool<sqlx::Postgres>> {
    Ok(PgPoolOptions::new().max_connections(size).connect(url).await?)
}
