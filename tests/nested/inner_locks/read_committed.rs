//! The manual's pool for nested locks.

use zklock::sqlx::{self, MySqlPool, mysql::MySqlPoolOptions};

pub(super) async fn connect(url: &str) -> sqlx::Result<MySqlPool> {
    let options = MySqlPoolOptions::new().after_connect(|connection, _| {
        Box::pin(async move {
            let level = "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED";
            sqlx::raw_sql(level).execute(connection).await.map(drop)
        })
    });
    options.connect(url).await
}
