//! Dumps are loaded and tables are emptied or dropped, beside running and stopped services.

use std::process::Command;

use zklock::{
    Error, FencingToken, Locks,
    sqlx::{self, MySqlConnection, MySqlPool, PgConnection, PgPool, postgres::PgPoolOptions},
    zk_lock,
};
use zklock_fixtures::PATIENCE;
use zklock_testkit::{Folder, MariaDb, Proxy, wait_until};

use super::{Outcome, database, name_of, touch};

async fn run(program: &'static str, arguments: &[&str]) -> Outcome {
    let mut command = Command::new(program);
    command.args(arguments);
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    anyhow::ensure!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

async fn next_token(url: &str) -> Outcome<FencingToken> {
    let locks = Locks::connect(url).await?;
    let token = locks.mutex("/token").acquire().await?.fencing_token();
    locks.close().await;
    Ok(token)
}

/// Repeats `call` while it fails with an error that the loss of the session explains.
async fn succeeds(call: impl AsyncFn() -> Outcome) -> Outcome {
    let has_run = async || match call().await {
        Ok(()) => true,
        Err(error) if error.downcast_ref().is_some_and(Error::is_retryable) => false,
        Err(error) => panic!("{error}"),
    };
    Ok(wait_until(PATIENCE, "a successful call", has_run).await?)
}

#[tokio::test]
async fn g02_tokens_keep_growing_after_a_restore_on_the_same_server() -> Outcome {
    let ((_, url), folder) = (database().await?, Folder::create("dump")?);
    let file = folder.path().join("dump").display().to_string();
    next_token(&url).await?;
    run("pg_dump", &["--format=custom", "--file", &file, &url]).await?;
    let before = next_token(&url).await?;
    run("pg_restore", &["--clean", "--dbname", &url, &file]).await?;
    let after = next_token(&url).await?;
    assert!(after > before, "{after} came after {before}");
    Ok(())
}

#[tokio::test]
async fn an_idle_service_does_not_disturb_a_restore() -> Outcome {
    let ((server, url), folder) = (database().await?, Folder::create("dump")?);
    let (name, file) = (name_of(&url), folder.path().join("dump").display().to_string());
    let locks = Locks::database(PgPool::connect(&url).await?).await?;
    touch(&locks, 1).await?;
    run("pg_dump", &["--format=custom", "--file", &file, &url]).await?;
    server.sql(&server.url(), &format!("DROP DATABASE {name} WITH (FORCE)")).await?;
    server.sql(&server.url(), &format!("CREATE DATABASE {name}")).await?;
    let sessions = format!("SELECT sessions FROM pg_stat_database WHERE datname = '{name}'");
    let sessions = async || server.sql(&server.url(), &sessions).await.unwrap().parse::<u32>().unwrap();
    for section in ["pre-data", "data", "post-data"] {
        if section != "post-data" {
            let before = sessions().await;
            wait_until(PATIENCE, "attempts to reconnect", async || sessions().await >= before + 3).await?;
        }
        run("pg_restore", &["--exit-on-error", "--section", section, "--dbname", &url, &file]).await?;
    }
    succeeds(async || touch(&locks, 1).await).await
}

const TRUNCATE: &str =
    "TRUNCATE zklock_fence, zklock_server, zklock_run, zklock_session, zklock_line, zklock_permits";

#[tokio::test]
async fn an_idle_service_does_not_disturb_a_restore_of_only_the_data() -> Outcome {
    let ((server, url), folder) = (database().await?, Folder::create("dump")?);
    let file = folder.path().join("dump").display().to_string();
    let network = Proxy::start(&url).await?;
    let locks = Locks::database(PgPool::connect(&network.url(&url)).await?).await?;
    touch(&locks, 1).await?;
    run("pg_dump", &["--format=custom", "--file", &file, &url]).await?;
    // The statement can deadlock with a heartbeat, and be chosen as the victim.
    wait_until(PATIENCE, TRUNCATE, async || server.sql(&url, TRUNCATE).await.is_ok()).await?;
    let connects = network.count("zklock_server FOR UPDATE");
    wait_until(PATIENCE, "attempts to reconnect", async || connects.seen() >= 3).await?;
    run("pg_restore", &["--exit-on-error", "--data-only", "--dbname", &url, &file]).await?;
    succeeds(async || touch(&locks, 1).await).await
}

/// Runs an empty fenced transaction. Its isolation level rules out a transaction lock.
#[zk_lock(path = "/accounts/{id}", locks = locks, transactional(isolation = "serializable"), timeout = "1m", wait = "1m")]
async fn touch_queued(locks: &Locks, id: u32, #[tx] tx: &mut PgConnection) -> Outcome {
    sqlx::raw_sql("SELECT 1").execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn a_queued_call_creates_no_fence_row_after_the_tables_were_emptied() -> Outcome {
    let (server, url) = database().await?;
    let pool = PgPoolOptions::new().max_connections(1).acquire_timeout(PATIENCE).connect(&url).await?;
    let locks = Locks::database(pool.clone()).await?;
    touch_queued(&locks, 1).await?;
    // Keep the pool's only connection, so that the call has its lock but cannot begin. Only
    // the fence and the ensemble are emptied, so that the process does not notice and keeps its lock.
    let connection = pool.acquire().await?;
    let empty = async {
        let entries = "SELECT count(*) FROM zklock_line WHERE path = '/accounts/2'";
        let is_queued = async || server.sql(&url, entries).await.is_ok_and(|count| count == "1");
        wait_until(PATIENCE, "the lock", is_queued).await?;
        let truncate = "TRUNCATE zklock_fence, zklock_server";
        wait_until(PATIENCE, truncate, async || server.sql(&url, truncate).await.is_ok()).await?;
        drop(connection);
        anyhow::Ok(())
    };
    let (_, emptied) = tokio::join!(touch_queued(&locks, 2), empty);
    emptied?;
    let foreign = "SELECT count(*) FROM zklock_fence \
                   WHERE CASE path WHEN 'floor:owner' THEN writer ELSE ensemble END \
                   NOT IN (SELECT uuid_send(ensemble) FROM zklock_server)";
    assert_eq!(server.sql(&url, foreign).await?, "0");
    succeeds(async || touch_queued(&locks, 2).await).await
}

/// Deletes the fence rows and the id of the lock store, makes a joined call, and reports the result as
/// an error. Only this transaction sees the deletion, so the joined call still gets its lock under
/// the old id, as it does just before a TRUNCATE.
#[zk_lock(path = "/outer", locks = locks, transactional, timeout = "1m", wait = "1m")]
async fn touch_inside(locks: &Locks, #[tx] tx: &mut PgConnection) -> Outcome {
    sqlx::raw_sql("DELETE FROM zklock_fence; DELETE FROM zklock_server").execute(&mut *tx).await?;
    let joined = touch_joined(locks, 2, &mut *tx).await;
    let created = "SELECT count(*) FROM zklock_fence";
    let created: i64 = sqlx::query_scalar(created).fetch_one(tx).await?;
    anyhow::bail!("refused: {}, created: {created}", joined.is_err())
}

#[zk_lock(path = "/accounts/{id}", locks = locks, transactional, timeout = "1m", wait = "1m")]
async fn touch_joined(locks: &Locks, id: u32, #[tx(join)] tx: &mut PgConnection) -> Outcome {
    sqlx::raw_sql("SELECT 1").execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn a_joined_call_creates_no_fence_row_after_the_tables_were_emptied() -> Outcome {
    let locks = Locks::database(PgPool::connect(&database().await?.1).await?).await?;
    touch(&locks, 1).await?;
    assert_eq!(touch_inside(&locks).await.unwrap_err().to_string(), "refused: true, created: 0");
    Ok(())
}

#[tokio::test]
async fn an_idle_service_is_ready_after_the_tables_were_emptied() -> Outcome {
    let (server, url) = database().await?;
    let network = Proxy::start(&url).await?;
    let locks = Locks::database(PgPool::connect(&network.url(&url)).await?).await?;
    touch(&locks, 1).await?;
    let connects = network.count("zklock_server FOR UPDATE");
    wait_until(PATIENCE, TRUNCATE, async || server.sql(&url, TRUNCATE).await.is_ok()).await?;
    wait_until(PATIENCE, "attempts to reconnect", async || connects.seen() >= 2).await?;
    wait_until(PATIENCE, "readiness", async || locks.health().is_ready()).await?;
    assert_eq!(server.sql(&url, "SELECT count(*) FROM zklock_server").await?, "0");

    // Missing tables are another matter, because a dump is probably about to be loaded.
    server.sql(&url, "ALTER TABLE zklock_server RENAME TO away").await?;
    wait_until(PATIENCE, "unreadiness", async || !locks.health().is_ready()).await?;
    server.sql(&url, "ALTER TABLE away RENAME TO zklock_server").await?;
    succeeds(async || touch(&locks, 1).await).await
}

#[tokio::test]
async fn an_idle_service_is_ready_after_the_tables_of_mariadb_were_emptied() -> Outcome {
    let server = MariaDb::shared().await?;
    let url = server.create_database("operations").await?;
    let network = Proxy::start(&url).await?;
    let locks = Locks::database(MySqlPool::connect(&network.url(&url)).await?).await?;
    let connects = network.count("UPDATE zklock_server SET run");
    server.sql(&url, "DELETE FROM zklock_server; DELETE FROM zklock_session").await?;
    wait_until(PATIENCE, "attempts to reconnect", async || connects.seen() >= 2).await?;
    wait_until(PATIENCE, "readiness", async || locks.health().is_ready()).await?;
    assert_eq!(server.sql(&url, "SELECT count(*) FROM zklock_server").await?, "0");
    succeeds(async || touch_mariadb(&locks, 1).await).await
}

#[tokio::test]
async fn new_paths_work_after_the_tables_were_emptied_or_dropped() -> Outcome {
    let (server, url) = database().await?;
    let locks = Locks::database(PgPool::connect(&url).await?).await?;
    let changes = [
        "DELETE FROM zklock_fence; DELETE FROM zklock_server",
        "TRUNCATE zklock_fence, zklock_server, zklock_run, zklock_session, zklock_line",
        "DROP SCHEMA public CASCADE; CREATE SCHEMA public",
    ];
    touch(&locks, 0).await?;
    for (id, change) in (1..).zip(changes) {
        // The change can deadlock with a heartbeat, and be chosen as the victim.
        wait_until(PATIENCE, change, async || server.sql(&url, change).await.is_ok()).await?;
        succeeds(async || touch(&locks, id).await).await?;
        touch(&Locks::database(PgPool::connect(&url).await?).await?, id).await?;
    }
    Ok(())
}

#[zk_lock(path = "/accounts/{id}", locks = locks, transactional, timeout = "1m", wait = "1m")]
async fn touch_mariadb(locks: &Locks, id: u32, #[tx] tx: &mut MySqlConnection) -> Outcome {
    sqlx::raw_sql("SELECT 1").execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn new_paths_work_after_the_tables_of_mariadb_were_emptied() -> Outcome {
    let server = MariaDb::shared().await?;
    let url = server.create_database("operations").await?;
    let locks = Locks::database(MySqlPool::connect(&url).await?).await?;
    let empty = "DELETE FROM zklock_fence; DELETE FROM zklock_server; DELETE FROM zklock_session";
    for id in 0..3 {
        succeeds(async || touch_mariadb(&locks, id).await).await?;
        server.sql(&url, empty).await?;
    }
    Ok(())
}

#[tokio::test]
async fn missing_objects_are_created_beside_the_others() -> Outcome {
    let (server, url) = database().await?;
    let mut last = next_token(&url).await?;
    // This schema comes first in the default search path.
    server.sql(&url, "CREATE SCHEMA postgres").await?;
    for object in ["SEQUENCE zklock_ticket", "TABLE zklock_line", "TABLE zklock_session CASCADE"] {
        server.sql(&url, &format!("DROP {object}")).await?;
        let refused = Locks::builder(&url).migrate(false).await.map(drop);
        assert!(matches!(refused, Err(Error::Config { .. })), "{refused:?}");
        let token = next_token(&url).await?;
        assert!(token > last, "without {object}: {token} came after {last}");
        last = token;
    }
    assert_eq!(server.sql(&url, "SELECT count(*) FROM pg_tables WHERE schemaname = 'postgres'").await?, "0");
    Ok(())
}
