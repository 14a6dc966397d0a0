//! Interrupts the message in which MariaDB gets BEGIN together with the update of the fence row.

use anyhow::Result;
use zklock::{
    Error, Locks, TestClock,
    sqlx::{Executor as _, MySqlConnection, MySqlPool, Row as _},
    zk_lock,
};
use zklock_fixtures::{
    PATIENCE,
    mariadb::{database, eventually, pool_with, sql},
    soon, with_long_limits,
};
use zklock_testkit::Proxy;

/// Only the shared message has this text.
const SHORTCUT: &str = "IF(ROW_COUNT() = 1 AND CONNECTION_ID()";

/// The message sets the limits, begins, sets a savepoint, locks the row, updates the row, and checks the connection.
const STATEMENTS: usize = 6;

#[zk_lock(path = "/orders", locks = locks, transactional)]
async fn pay(locks: &Locks, cents: u32, #[tx] tx: &mut MySqlConnection) -> Result<()> {
    zklock::sqlx::query("INSERT INTO payments VALUES (?)").bind(cents).execute(tx).await?;
    Ok(())
}

struct Scene {
    url: String,
    proxy: Proxy,
    pool: MySqlPool,
    clock: TestClock,
    locks: Locks,
}

impl Scene {
    /// Returns a scene whose next call takes the shortcut.
    async fn new() -> Result<Self> {
        let url = database().await?;
        sql(&url, "CREATE TABLE payments (cents int)").await?;
        let proxy = Proxy::start(&url).await?;
        let pool = pool_with(&proxy.url(&url), "DO 0").await?;
        let clock = TestClock::new();
        let locks = with_long_limits("memory:").test_clock(&clock).pool(pool.clone()).await?;

        let shortcuts = proxy.count(SHORTCUT);
        eventually(async || pay(&locks, 0).await.map(|()| (shortcuts.seen() > 0).then_some(()))).await?;
        Ok(Self { url, proxy, pool, clock, locks })
    }

    /// Checks that the failed payment of one cent has left no write, no locked row and no changed setting behind.
    async fn assert_clean(&self) -> Result<()> {
        soon("the next call", pay(&self.locks, 10)).await?;
        assert_eq!(sql(&self.url, "SELECT sum(cents) FROM payments").await?, "10");

        let read = "SELECT @@wait_timeout = @@GLOBAL.wait_timeout AND @@autocommit";
        assert_eq!(self.pool.fetch_one(read).await?.get::<i32, _>(0), 1);
        Ok(())
    }
}

#[tokio::test]
async fn g12_an_interrupted_shortcut_runs_no_body() -> Result<()> {
    for statement in 0..STATEMENTS {
        let scene = Scene::new().await?;
        let fault = scene.proxy.interrupt(SHORTCUT, 1, statement);

        let error: Error = pay(&scene.locks, 1).await.unwrap_err().downcast()?;

        assert!(
            fault.has_fired() && matches!(error, Error::Database { .. }),
            "statement {statement}: {error}"
        );
        scene.assert_clean().await?;
    }
    Ok(())
}

/// The error looks like the end of a wait for the row, but the session has neither its limits nor `autocommit = 0`.
#[tokio::test]
async fn g08_no_body_runs_if_the_limits_of_the_shortcut_time_out() -> Result<()> {
    let scene = Scene::new().await?;
    let fault = scene.proxy.replace_request(SHORTCUT, 1, "SIGNAL SQLSTATE '70100' SET MYSQL_ERRNO = 1969");

    let error: Error = pay(&scene.locks, 1).await.unwrap_err().downcast()?;

    assert!(fault.has_fired() && matches!(error, Error::Database { .. }), "{error}");
    scene.assert_clean().await
}

#[tokio::test(flavor = "multi_thread")]
async fn g06_a_shortcut_that_gets_no_reply_frees_its_row_at_the_timeout() -> Result<()> {
    for statement in 1..STATEMENTS {
        let scene = Scene::new().await?;
        let fault = scene.proxy.truncate(SHORTCUT, 1, statement);

        let overrun = async { fault.fired().await.map(|()| scene.clock.advance(PATIENCE)) };
        let (paid, fired) = tokio::join!(soon("the call", pay(&scene.locks, 1)), overrun);

        fired?;
        let error: Error = paid.unwrap_err().downcast()?;
        assert!(matches!(error, Error::Database { .. }), "statement {statement}: {error}");
        scene.assert_clean().await?;
    }
    Ok(())
}
