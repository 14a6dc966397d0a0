use std::time::Duration;

use zklock::sqlx::{self, Connection, MySqlConnection, Row, mysql::MySqlPoolOptions};

pub(super) fn pool_options() -> MySqlPoolOptions {
    MySqlPoolOptions::new().after_release(|connection, _| {
        let check = tokio::time::timeout(Duration::from_secs(2), is_usable(connection));
        Box::pin(async { check.await.unwrap_or(Ok(false)) })
    })
}

async fn is_usable(connection: &mut MySqlConnection) -> sqlx::Result<bool> {
    // The ping alone proves too little, because a leftover row can pass for its reply.
    connection.ping().await?;
    let row = sqlx::raw_sql("SELECT 'usable'").fetch_one(connection).await?;
    Ok(row.try_get::<&str, _>(0)? == "usable")
}
