//! Tests the second connections on which a bare `until_commit` checks for open writers on PostgreSQL.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tokio::sync::Barrier;
use zklock::{
    Guard, Locks,
    sqlx::{ConnectOptions as _, Connection as _, PgPool, postgres::PgPoolOptions},
    zk_lock,
};
use zklock_fixtures::{Outcome, Problem, patient, queued, soon, until};
use zklock_testkit::PgBouncer;

use super::{
    Connection, Server,
    shop::{Form, LONG, Shop, Then, number, run},
};

/// A text that only the check contains.
const CHECK: &str = "zklock.row_state";

/// Hides a connection from zklock.
struct Entries<'a>(&'a mut Connection);

#[zk_lock(path = "/{name}", until_commit, wait = LONG, timeout = LONG, locks = locks)]
async fn count(locks: &Locks, name: &str, entries: Entries<'_>) -> Result<i64, Problem> {
    Ok(number(entries.0, "SELECT count(*) FROM entries").await?)
}

#[zk_lock(path = "/report", timeout = LONG, locks = locks, transactional(pool = pool))]
async fn report(locks: &Locks, pool: &PgPool, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
    count(locks, "account", Entries(tx)).await
}

async fn behind_pooler(shop: &Shop, pooler: &PgBouncer) -> Outcome<PgPool> {
    let options = (*shop.direct.connect_options()).clone().port(pooler.port()).statement_cache_capacity(0);
    Ok(PgPoolOptions::new().max_connections(2).connect_with(options).await?)
}

#[tokio::test]
async fn g04_a_call_sees_the_writer_end_although_the_pooler_has_filled_up() -> Outcome {
    let shop = Shop::open().await?;
    let pooler = PgBouncer::start(Server::shared().await?, 2).await?;
    let pool = behind_pooler(&shop, &pooler).await?;
    shop.own(0, Then::Succeed).await?;
    let mut writer = shop.direct.begin().await?;
    shop.call(Form::Joined, &mut writer, 1, Then::Succeed).await?;

    let fill_and_commit = async {
        queued(&shop.locks, "/account (waiting)", 1).await?;
        until("the check to leave room in the pool", async || pool.size() < 2 || pool.num_idle() > 0).await?;

        // This client takes the next free server connection, and keeps it.
        let mut other = pool.connect_options().connect().await?;
        tokio::try_join!(biased; run(&mut other, "BEGIN"), writer.commit())?;
        Outcome::Ok(other)
    };
    let (count, other) = tokio::join!(soon("the report", report(&shop.locks, &pool)), fill_and_commit);
    assert_eq!(count?, 2);

    other?.close().await?;
    until_no_transaction_is_open(&shop).await
}

async fn until_no_transaction_is_open(shop: &Shop) -> Outcome {
    let open =
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND state LIKE 'idle in%'";
    let mut observer = shop.direct.acquire().await?;
    until("all transactions to end", async || number(&mut observer, open).await.is_ok_and(|open| open == 0))
        .await
}

/// Returns how much later the call's deadline is after an inner lock.
#[zk_lock(path = "/report", timeout = LONG, locks = locks, transactional)]
async fn added_time(
    locks: &Locks,
    #[guard] guard: &Guard,
    #[tx] tx: &mut Connection,
) -> Result<Duration, Problem> {
    let deadline = || Instant::now() + guard.remaining().unwrap_or_default();
    let before = deadline();
    count(locks, "account", Entries(tx)).await?;
    Ok(deadline().saturating_duration_since(before))
}

#[tokio::test]
async fn a_check_without_a_reply_postpones_the_outer_deadline_by_at_most_grace() -> Outcome {
    let shop = Shop::open().await?;
    let pooler = PgBouncer::start(Server::shared().await?, 1).await?;
    let pool = behind_pooler(&shop, &pooler).await?;
    let locks = patient("memory:").grace(Duration::from_secs(2)).pool(pool).await?;

    // The check gives up after four seconds.
    let added = added_time(&locks).await?;
    assert!((1..3).contains(&added.as_secs()), "{added:?}");
    Ok(())
}

#[zk_lock(path = "/reports/{id}", timeout = LONG, locks = locks, transactional)]
async fn report_together(
    locks: &Locks,
    id: usize,
    all: &Barrier,
    #[tx] tx: &mut Connection,
) -> Result<i64, Problem> {
    all.wait().await;
    count(locks, &format!("account{id}"), Entries(tx)).await
}

#[tokio::test]
async fn checks_on_idle_connections_do_not_wait_for_each_other() -> Outcome {
    const CALLS: usize = 5;

    let shop = Shop::open().await?;
    shop.own(0, Then::Succeed).await?;
    let options = (*shop.pool.connect_options()).clone();
    let pool = PgPoolOptions::new().min_connections(12).max_connections(12).connect_with(options).await?;
    let locks = patient("memory:").pool(pool).await?;

    let replies = [1, 2, 3, 4, 5].map(|nth| shop.proxy.hold_reply(CHECK, nth));
    let release = async {
        replies[CALLS - 1].fired().await?;
        assert_eq!(shop.proxy.connections(), shop.proxy.accepted(), "a check has timed out");
        replies.iter().for_each(zklock_testkit::Rule::release);
        Outcome::Ok(())
    };
    let all = Barrier::new(CALLS);
    let calls = try_join_all((0..CALLS).map(|id| report_together(&locks, id, &all)));
    let (counts, released) = tokio::join!(calls, release);

    released?;
    assert_eq!(counts?, [1; CALLS]);
    until_no_transaction_is_open(&shop).await
}
