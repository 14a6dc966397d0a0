//! MariaDB skips the subqueries of a statement that it has interrupted, and may still report success.

use std::time::Duration;

use anyhow::Result;
use zklock::{
    Error, Locks,
    sqlx::{MySqlConnection, MySqlPool, Row as _, raw_sql},
};
use zklock_fixtures::{
    PATIENCE,
    mariadb::{database, eventually, pool_with, sql},
};

/// Replaces `zklock_server` by a view that stalls a connection whose `LAST_INSERT_ID()` is 1 until its time limit.
/// Unlike `SLEEP`, `BENCHMARK` raises no error when it is interrupted.
const STALL: &str = "CREATE TABLE server_copy LIKE zklock_server; \
    INSERT INTO server_copy SELECT * FROM zklock_server; \
    CREATE VIEW stalling AS SELECT only_row, ensemble, run + BENCHMARK(LAST_INSERT_ID() << 50, 1) run, server, \
    started FROM server_copy; RENAME TABLE zklock_server TO server_original, stalling TO zklock_server";

#[tokio::test]
async fn g01_a_transaction_does_not_pass_a_guard_when_the_server_stalls() -> Result<()> {
    let url = database().await?;
    let pool = pool_with(&url, "DO 0").await?;
    let caller = Locks::database(pool.clone()).session_timeout(PATIENCE).await?;
    let holder = Locks::database(MySqlPool::connect(&url).await?).session_timeout(PATIENCE).await?;
    let _guard = tokio::spawn(holder.mutex("/held").timeout(None).acquire()).await??;
    sql(&url, STALL).await?;

    // The call reads the view on the pool's connection only if it attempts a transaction lock.
    eventually(async || {
        raw_sql("DO LAST_INSERT_ID(1); SET max_statement_time = 0.2").execute(&pool).await?;
        let lock = caller.mutex("/held").wait(Duration::ZERO).timeout(PATIENCE);
        let result = lock.transaction(async |_: &mut MySqlConnection| Ok::<_, Error>(())).await;
        // On a slow machine, the try may get no reply in time.
        assert!(matches!(result, Err(Error::Busy { .. } | Error::Unavailable { .. })), "{result:?}");
        let stalls = "SET max_statement_time = 0; SHOW SESSION STATUS LIKE 'Max_statement_time_exceeded'";
        Ok((raw_sql(stalls).fetch_one(&pool).await?.try_get::<String, _>(1)? != "0").then_some(()))
    })
    .await
}
