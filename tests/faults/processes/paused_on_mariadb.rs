//! The server frees the lock of a process that is paused in the middle of a statement.

use std::{env, process::Stdio};

use anyhow::{Context as _, Result};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
};
use zklock::{
    Locks,
    sqlx::{MySqlConnection, raw_sql},
    zk_lock,
};
use zklock_fixtures::{
    PATIENCE,
    mariadb::{database, eventually, is_transaction_lock, pool_with, service, sql},
};
use zklock_testkit::{Signal, send_signal};

/// The environment variable that turns the test into the paused process.
const PAUSED_AT: &str = "ZKLOCK_TEST_PAUSED_AT";

/// Requests a result that does not fit into the socket's buffers, and suspends the process.
#[zk_lock(path = "/export", locks = locks, timeout = "2s", transactional)]
async fn pause_while_reading(locks: &Locks, #[tx] tx: &mut MySqlConnection) -> Result<()> {
    if is_transaction_lock(locks, "/export").await? {
        let text =
            format!("SELECT REPEAT('x', 4000000) FROM ({}SELECT 1) t", "SELECT 1 UNION ALL ".repeat(15));
        let pause = async {
            println!("\npausing");
            send_signal(std::process::id(), Signal::Stop)
        };
        // The first poll sends the query.
        let _ = tokio::join!(biased; raw_sql(zklock::sqlx::AssertSqlSafe(text)).fetch_all(tx), pause);
    }
    Ok(())
}

#[tokio::test]
async fn g08_a_holder_that_is_paused_while_it_reads_a_result_is_freed() -> Result<()> {
    if let Ok(url) = env::var(PAUSED_AT) {
        let pool = pool_with(&url, "SET net_write_timeout = 3600").await?;
        let locks = Locks::database(pool).await?;
        return eventually(async || Ok(pause_while_reading(&locks).await.ok().and(None))).await;
    }
    let url = database().await?;
    let locks = service(&url, "next").await?;
    let mut holder = Command::new(env::current_exe()?)
        .args(["--nocapture", "g08_a_holder_that_is_paused_while_it_reads_a_result_is_freed"])
        .env(PAUSED_AT, &url)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(holder.stdout.take().context("no output")?).lines();
    while lines.next_line().await?.context("the holder exited")? != "pausing" {}
    locks.mutex("/export").wait(PATIENCE).acquire().await?.release().await?;
    assert_eq!(sql(&url, "SELECT COUNT(*) FROM zklock_path WHERE path LIKE '!%'").await?, "0");
    Ok(())
}
