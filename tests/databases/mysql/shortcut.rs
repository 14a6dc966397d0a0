//! On MariaDB, BEGIN and the UPDATE of the fence row share one message from a pool's second call on.

use anyhow::Result;
use zklock::{
    Error, Locks, TestClock,
    sqlx::{Connection as _, Executor as _, MySqlConnection, MySqlPool, query_scalar},
    zk_lock,
};
use zklock_fixtures::{PATIENCE, soon, with_long_limits};
use zklock_testkit::{Direction, Proxy, Request};

use super::{database, eventually, pool_with, sql};

/// Only the shared message has this text.
const SHORTCUT: &str = "zklock begins this transaction again";

/// Only the second of the two usual messages has this text.
const SECOND_STEP: &str = "AS is_mariadb";

struct Shop {
    url: String,
    proxy: Proxy,
    pool: MySqlPool,
    locks: Locks,
}

impl Shop {
    /// Returns a shop with one connection, whose next call takes the shortcut.
    async fn open() -> Result<Self> {
        let url = database().await?;
        sql(&url, "CREATE TABLE payments (cents int)").await?;
        let proxy = Proxy::start(&url).await?;
        let pool = pool_with(&proxy.url(&url), "DO 0").await?;
        let locks = with_long_limits("memory:").pool(pool.clone()).await?;
        pay(&locks, 1, "DO 0", async {}).await?;
        Ok(Self { url, proxy, pool, locks })
    }

    async fn payments(&self) -> Result<u32> {
        Ok(sql(&self.url, "SELECT count(*) FROM payments").await?.parse()?)
    }
}

#[zk_lock(path = "/orders/{id}", locks = locks, transactional)]
async fn pay(
    locks: &Locks,
    id: u32,
    statement: &'static str,
    then: impl Future<Output = ()>,
    #[tx] tx: &mut MySqlConnection,
) -> Result<()> {
    tx.execute("INSERT INTO payments VALUES (1)").await?;
    tx.execute(statement).await?;
    then.await;
    Ok(())
}

#[tokio::test]
async fn known_and_new_paths_take_the_shortcut_and_leave_no_named_lock() -> Result<()> {
    let shop = Shop::open().await?;
    let [shortcuts, second_steps] = [SHORTCUT, SECOND_STEP].map(|text| shop.proxy.count(text));

    for id in [1, 2, 1, 3] {
        pay(&shop.locks, id, "DO 0", async {}).await?;
    }
    pay(&shop.locks, 1, "not a statement", async {}).await.unwrap_err();

    assert_eq!((shortcuts.seen(), second_steps.seen(), shop.payments().await?), (5, 0, 5));
    let released: i64 =
        query_scalar("SELECT CAST(RELEASE_ALL_LOCKS() AS SIGNED)").fetch_one(&shop.pool).await?;
    assert_eq!(released, 0);
    Ok(())
}

#[tokio::test]
async fn g02_the_shortcut_rejects_a_stale_token() -> Result<()> {
    let shop = Shop::open().await?;
    sql(&shop.url, "UPDATE zklock_fence SET token = X'FE' WHERE path = '/orders/1'").await?;
    let shortcuts = shop.proxy.count(SHORTCUT);

    let call = pay(&shop.locks, 1, "DO 0", async { panic!("the body ran") });
    let error: Error = call.await.unwrap_err().downcast()?;

    assert!(matches!(error, Error::Fenced { .. }), "{error}");
    assert_eq!((shortcuts.seen(), shop.payments().await?), (1, 1));
    Ok(())
}

#[tokio::test]
async fn g02_a_locked_fence_row_is_awaited_in_the_second_step() -> Result<()> {
    let shop = Shop::open().await?;
    let mut writer = MySqlConnection::connect(&shop.url).await?;
    writer
        .execute("START TRANSACTION; SELECT 1 FROM zklock_fence WHERE path = '/orders/1' FOR UPDATE")
        .await?;
    let shortcuts = shop.proxy.count(SHORTCUT);
    let second_step = shop.proxy.hold_request(SECOND_STEP, 1);

    let end_the_writer = async {
        second_step.fired().await?;
        writer.execute("COMMIT").await?;
        second_step.release();
        anyhow::Ok(())
    };
    tokio::try_join!(pay(&shop.locks, 1, "DO 0", async {}), end_the_writer)?;

    assert_eq!((shortcuts.seen(), shop.payments().await?), (1, 2));
    Ok(())
}

#[tokio::test]
async fn a_changed_connection_misses_the_shortcut_only_once_and_keeps_its_settings() -> Result<()> {
    let shop = Shop::open().await?;
    shop.pool
        .execute("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED; SET wait_timeout = 77777")
        .await?;
    let shortcuts = shop.proxy.count(SHORTCUT);

    for id in [1, 1, 2] {
        pay(&shop.locks, id, "DO 0", async {}).await?;
    }

    assert_eq!((shortcuts.seen(), shop.payments().await?), (1, 4));
    let limit: i64 = query_scalar("SELECT CAST(@@wait_timeout AS SIGNED)").fetch_one(&shop.pool).await?;
    assert_eq!(limit, 77777);
    Ok(())
}

#[tokio::test]
async fn g12_the_fence_row_settles_a_lost_reply_after_the_shortcut() -> Result<()> {
    let shop = Shop::open().await?;
    let shortcuts = shop.proxy.count(SHORTCUT);
    let commit = shop.proxy.hold_request(Request::Commit, 1);

    let lose_the_reply = async {
        commit.fired().await?;
        shop.proxy.black_hole(Direction::ToClient);
        commit.release();
        eventually(async || Ok((shop.payments().await? == 2).then_some(()))).await?;
        shop.proxy.cut();
        anyhow::Ok(shop.proxy.heal()?)
    };
    tokio::try_join!(pay(&shop.locks, 1, "DO 0", async {}), lose_the_reply)?;

    assert_eq!(shortcuts.seen(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g06_an_overrun_after_the_shortcut_interrupts_its_statement() -> Result<()> {
    let shop = Shop::open().await?;
    let clock = TestClock::new();
    let locks = with_long_limits("memory:").test_clock(&clock).pool(shop.pool.clone()).await?;
    pay(&locks, 2, "DO 0", async {}).await?;
    let [shortcuts, kills] = [SHORTCUT, "KILL QUERY"].map(|text| shop.proxy.count(text));

    let overrun = async {
        let running =
            "SELECT 1 FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND INFO = 'DO SLEEP(600)'";
        eventually(async || Ok((!sql(&shop.url, running).await?.is_empty()).then_some(()))).await?;
        clock.advance(PATIENCE);
        anyhow::Ok(())
    };
    let (paid, overran) = tokio::join!(soon("the call", pay(&locks, 2, "DO SLEEP(600)", async {})), overrun);

    overran?;
    let error: Error = paid.unwrap_err().downcast()?;
    assert!(matches!(error, Error::Overrun { rolled_back: true, .. }), "{error}");
    assert_eq!((shortcuts.seen(), kills.seen(), shop.payments().await?), (1, 1, 2));
    Ok(())
}
