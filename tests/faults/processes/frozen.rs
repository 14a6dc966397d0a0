//! Processes that a platform freezes between requests.
#![allow(clippy::unwrap_used)]

use std::{process::Stdio, time::Duration};

use anyhow::Result;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    process::Command,
};
use zklock_fixtures::{PATIENCE, with_long_limits};
use zklock_testkit::{MariaDb, Postgres, Redis, Signal, send_signal};

const URL: &str = "ZKLOCK_TEST_FROZEN_URL";
const SESSION_TIMEOUT: Duration = Duration::from_secs(4);

const HEARTBEAT: &str = "UPDATE zklock_session SET beat = beat + 1 WHERE identity = 'holder'";
const HOLDER: &str = "0123456789abcdef0123456789abcdef";

/// Returns the SQL that gives the lock to a new session `id`. The databases differ in the `column` for the function.
fn hold(id: &str, column: &str) -> String {
    format!(
        "DELETE FROM zklock_line; INSERT INTO zklock_session (id, beat, lease, identity) VALUES ({id}, 1, 2000, 'holder'); \
         INSERT INTO zklock_line (path, ticket, session, place, {column}) VALUES ('/job', 0, {id}, 1, 'f')"
    )
}

#[tokio::test]
async fn g08_a_process_that_runs_only_for_moments_expires_dead_holders_on_postgres() -> Result<()> {
    let server = Postgres::shared().await?;
    let url = server.create_database("frozen").await?;
    let run = async |text: &str| Ok(server.sql(&url, text).await.map(drop)?);
    check_expiry(&url, &hold(&format!("'{HOLDER}'"), "function"), HEARTBEAT, run).await
}

#[tokio::test]
async fn g08_a_process_that_runs_only_for_moments_expires_dead_holders_on_mariadb() -> Result<()> {
    let server = MariaDb::shared().await?;
    let url = server.create_database("frozen").await?;
    let run = async |text: &str| Ok(server.sql(&url, text).await.map(drop)?);
    check_expiry(&url, &hold(&format!("X'{HOLDER}'"), "caller"), HEARTBEAT, run).await
}

#[tokio::test]
async fn g08_a_process_that_runs_only_for_moments_expires_dead_holders_on_redis() -> Result<()> {
    let server = Redis::start(&[]).await?;
    let mut connection = redis::Client::open(server.url())?.get_connection()?;
    let heartbeat = format!("redis.call('HINCRBY', 'zklock:server', 'beat:{HOLDER}', 1)");
    let hold = format!(
        "local entry = '/job\\0010000000000000001 {HOLDER} 0 1 f'; redis.call('ZADD', 'zklock:line', 0, entry); \
         redis.call('HSET', 'zklock:places:{HOLDER}', 1, entry); \
         redis.call('HSET', 'zklock:sessions', '{HOLDER}', '2000 holder'); {heartbeat}"
    );
    let run = async |script: &str| Ok(redis::cmd("EVAL").arg(script).arg(0).exec(&mut connection)?);
    check_expiry(&server.url(), &hold, &heartbeat, run).await
}

/// Checks that a mostly frozen process spares a holder that sends a `heartbeat`, and expires it afterwards.
/// ZooKeeper expires sessions by itself, and such platforms share no SQLite file.
async fn check_expiry(
    url: &str,
    hold: &str,
    heartbeat: &str,
    mut run: impl AsyncFnMut(&str) -> Result<()>,
) -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--exact", "frozen::instance", "--ignored", "--nocapture"]).env(URL, url);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let (mut input, mut output) =
        (child.stdin.take().unwrap(), BufReader::new(child.stdout.take().unwrap()).lines());
    let id = child.id().unwrap();
    let mut gets_the_lock = async || -> Result<bool> {
        input.write_all(b"\n").await?;
        send_signal(id, Signal::Continue)?;
        loop {
            if let Some((_, is_granted)) = output.next_line().await?.unwrap().split_once("granted: ") {
                send_signal(id, Signal::Stop)?;
                return Ok(is_granted.parse()?);
            }
        }
    };
    gets_the_lock().await?;
    // The test plays the holder, so that no other process expires any session.
    run(hold).await?;
    let freeze = || tokio::time::sleep(SESSION_TIMEOUT * 5 / 8);
    for _ in 0..2 {
        freeze().await;
        // A slow child may stay awake for a whole lease, so the heartbeats continue until it replies.
        let mut attempt = std::pin::pin!(gets_the_lock());
        let start = std::time::Instant::now();
        let is_granted = loop {
            assert!(start.elapsed() < PATIENCE, "the child did not reply");
            run(heartbeat).await?;
            if let Ok(result) = tokio::time::timeout(Duration::from_millis(500), &mut attempt).await {
                break result?;
            }
        };
        assert!(!is_granted);
    }
    for _ in 0..12 {
        freeze().await;
        if gets_the_lock().await? {
            return Ok(());
        }
    }
    anyhow::bail!("the dead holder has kept its lock")
}

#[tokio::test]
#[ignore = "runs only as a child process of another test"]
async fn instance() -> Result<()> {
    let Ok(url) = std::env::var(URL) else { return Ok(()) };
    let locks = with_long_limits(&url).session_timeout(SESSION_TIMEOUT).await?;
    while std::io::stdin().read_line(&mut String::new())? > 0 {
        let is_granted = locks.mutex("/job").wait(Duration::ZERO).acquire().await.is_ok();
        locks.flush(PATIENCE).await;
        println!("granted: {is_granted}");
    }
    Ok(())
}
