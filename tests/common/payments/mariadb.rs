//! The databases and pools of the payments on MariaDB.

use zklock::sqlx::{self, Pool, mysql::MySqlPoolOptions};
use zklock_fixtures::Outcome;
use zklock_testkit::MariaDb;

/// Creates an empty database and returns its URL.
pub(crate) async fn create() -> Outcome<String> {
    Ok(MariaDb::shared().await?.create_database("once").await?)
}

pub(crate) async fn pool(url: &str, size: u32) -> Outcome<Pool<sqlx::MySql>> {
    Ok(MySqlPoolOptions::new().max_connections(size).connect(url).await?)
}
