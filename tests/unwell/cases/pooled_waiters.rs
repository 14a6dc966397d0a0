//! Tests the check of a bare `until_commit` for open writers, when several instances share a small pooler.

use std::time::Duration;

use zklock::{
    Error, Locks,
    sqlx::{PgPool, postgres::PgPoolOptions},
    zk_lock,
};
use zklock_fixtures::{Outcome, Problem, patient, soon, until};
use zklock_testkit::{PgBouncer, Proxy};

use super::{
    Connection, Server,
    shop::{Form, LONG, Shop, Then, number},
};

/// A text that only the check contains.
const CHECK: &str = "zklock.row_state";

/// An instance of a service, whose pool leads through a proxy to the pooler.
struct Instance {
    id: u32,
    locks: Locks,
    pool: PgPool,
    proxy: Proxy,
}

/// Hides a connection from zklock, so that the check needs a second one.
struct Entries<'a>(&'a mut Connection);

impl Instance {
    async fn start(id: u32, shop: &Shop, pooler: &PgBouncer) -> Outcome<Self> {
        let proxy = Proxy::start(format!("127.0.0.1:{}", pooler.port())).await?;
        let options = (*shop.direct.connect_options()).clone().port(proxy.addr().port());
        let pool = PgPoolOptions::new().connect_with(options.statement_cache_capacity(0)).await?;
        let locks = patient("memory:").pool(pool.clone()).await?;
        Ok(Self { id, locks, pool, proxy })
    }

    async fn report(&self, wait: Duration) -> Result<i64, Problem> {
        report(&self.locks, &self.pool, self.id, wait).await
    }
}

#[zk_lock(path = "/reports/{id}", timeout = LONG, locks = locks, transactional(pool = pool))]
async fn report(
    locks: &Locks,
    pool: &PgPool,
    id: u32,
    wait: Duration,
    #[tx] tx: &mut Connection,
) -> Result<i64, Problem> {
    count(locks, wait, Entries(tx)).await
}

#[zk_lock(path = "/account", until_commit, wait = wait, timeout = LONG, locks = locks)]
async fn count(locks: &Locks, wait: Duration, entries: Entries<'_>) -> Result<i64, Problem> {
    Ok(number(entries.0, "SELECT count(*) FROM entries").await?)
}

/// The pooler has one server connection for each instance's transaction, and one for all checks. If a waiter
/// kept that one, the next instance would skip its check, and work with data that lacks the writer's update.
#[tokio::test]
async fn g04_a_waiter_leaves_a_pooled_connection_for_the_checks_of_other_instances() -> Outcome {
    let shop = Shop::open().await?;
    shop.own(0, Then::Succeed).await?;
    let mut writer = shop.direct.begin().await?;
    shop.call(Form::Joined, &mut writer, 1, Then::Succeed).await?;

    let pooler = PgBouncer::start(Server::shared().await?, 3).await?;
    let waiter = Instance::start(1, &shop, &pooler).await?;
    let newcomer = Instance::start(2, &shop, &pooler).await?;
    let checks = waiter.proxy.count(CHECK);
    let try_and_commit = async {
        until("the waiter to find the writer", async || checks.seen() > 2).await?;
        let refused = newcomer.report(Duration::ZERO).await;
        assert!(matches!(refused, Err(Problem::Lock(Error::Busy { .. }))), "the newcomer got {refused:?}");
        Outcome::Ok(writer.commit().await?)
    };

    let (entries, committed) = tokio::join!(soon("the waiter", waiter.report(LONG)), try_and_commit);
    committed?;
    assert_eq!(entries?, 2);
    Ok(())
}
