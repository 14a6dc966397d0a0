//! PostgreSQL's `now()` does not go back from one holder of a path to the next.

use std::time::Duration;

use anyhow::Result;
use tokio::sync::oneshot;
use zklock::{
    Locks,
    sqlx::{self, PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{PATIENCE, with_long_limits};
use zklock_testkit::{Direction, Postgres, Proxy, wait_until};

/// A `wait` with which a call may give way.
const LONGER_THAN_TIMEOUT: Duration = PATIENCE.saturating_mul(2);

/// Returns `now()` in microseconds, and the settings of the transaction if it has transaction locks.
#[zk_lock(path = ["/accounts/{id}" for id in ids], fair = false, locks = locks, transactional)]
async fn book(
    locks: &Locks,
    ids: &[u32],
    work: impl Future<Output = ()>,
    #[tx] tx: &mut PgConnection,
) -> Result<(i64, Option<String>)> {
    work.await;
    let about = "SELECT (extract(epoch FROM now()) * 1000000)::int8, \
                 (SELECT string_agg(name || setting, ' ' ORDER BY name) FROM pg_settings \
                  WHERE name ~ '_timeout$|_check_interval$' AND current_setting('application_name') LIKE 'zk:%')";
    Ok(sqlx::query_as(about).fetch_one(tx).await?)
}

#[tokio::test]
async fn g04_a_call_that_is_overtaken_after_begin_has_the_later_time() -> Result<()> {
    has_the_later_time(PATIENCE).await
}

#[tokio::test]
async fn g04_a_call_that_gives_way_has_the_later_time() -> Result<()> {
    has_the_later_time(LONGER_THAN_TIMEOUT).await
}

async fn has_the_later_time(wait: Duration) -> Result<()> {
    let server = Postgres::shared().await?;
    let url = server.create_database("start_time").await?;
    let (proxy, pool) = (Proxy::start(&url).await?, PgPool::connect(&url).await?);
    let slow =
        with_long_limits(&url).default_wait(wait).pool(PgPool::connect(&proxy.url(&url)).await?).await?;
    let fast = with_long_limits(&url).pool(pool.clone()).await?;
    book(&slow, &[0], async {}).await?;
    let count =
        async |query: &'static str| sqlx::query_scalar::<_, i64>(query).fetch_one(&pool).await.unwrap();
    let mut id = 0;
    for case in 0..8 {
        let [is_list, is_known, waits] = [1, 2, 4].map(|bit| case & bit != 0);
        // On a busy machine, a call can fall back on the queue, so repeat until neither has done so.
        let overtake = async || {
            id += 1;
            let (own, list) = ([id], [0, id]);
            let ids = if is_list { &list[..] } else { &own };
            if is_known {
                book(&fast, ids, async {}).await.unwrap();
            }
            let (call, restarts) =
                (proxy.hold_request("zklock_begin_v3(", 1), proxy.count("pg_advisory_lock("));
            let work = async {
                if waits {
                    call.release();
                    wait_until(PATIENCE, "a waiter", async || count(WAITERS).await > 0).await.unwrap();
                }
            };
            let (second, first) = tokio::join!(book(&slow, ids, async {}), async {
                call.fired().await.unwrap();
                // If the slow call has fallen back on the queue, it already holds the path.
                let first = tokio::select! {
                    first = book(&fast, &own, work) => Some(first.unwrap()),
                    _ = wait_until(PATIENCE, "an entry", async || count(ENTRIES).await > 0) => None,
                };
                call.release();
                first
            });
            let (Some((earlier, Some(usual))), (later, Some(settings))) = (first, second.unwrap()) else {
                return false;
            };
            assert!(earlier < later, "list: {is_list}, known: {is_known}, waits: {waits}");
            assert_eq!(settings, usual);
            // A slow round leaves no time to give way, so only the quickest case must show it.
            case > 0 || (restarts.seen() == 0) == (wait == LONGER_THAN_TIMEOUT)
        };
        wait_until(PATIENCE, "two transaction locks", overtake).await?;
    }
    Ok(wait_until(PATIENCE, "no advisory locks", async || count(ADVISORY_LOCKS).await == 0).await?)
}

/// Giving way would put the call behind the body of a call whose `timeout` may be longer than this `wait`.
#[tokio::test]
async fn g13_a_call_with_a_short_wait_keeps_its_lock_and_begins_again() -> Result<()> {
    let server = Postgres::shared().await?;
    let url = server.create_database("start_time").await?;
    let proxy = Proxy::start(&url).await?;
    book(&with_long_limits(&url).pool(PgPool::connect(&url).await?).await?, &[1], async {}).await?;
    let locks =
        with_long_limits(&url).default_wait(Duration::from_secs(5)).default_timeout(Duration::from_secs(4));
    let locks = locks.pool(PgPool::connect(&proxy.url(&url)).await?).await?;
    let begins_again = async || {
        server.sql(&url, "UPDATE zklock_fence SET updated_at = now() + '1 day'").await.unwrap();
        let calls = proxy.count("zklock_begin_v3(");
        // On a busy machine, the call can exceed its limits or fall back on the queue.
        let has_transaction_lock = matches!(book(&locks, &[1], async {}).await, Ok((_, Some(_))));
        assert!(!has_transaction_lock || calls.seen() == 2, "{} calls of the function", calls.seen());
        has_transaction_lock
    };
    Ok(wait_until(PATIENCE, "a transaction lock", begins_again).await?)
}

#[tokio::test]
async fn g08_a_holder_that_began_again_is_named_and_can_be_broken_or_expired() -> Result<()> {
    for is_broken in [true, false] {
        let server = Postgres::shared().await?;
        let url = server.create_database("start_time").await?;
        let heartbeats = Proxy::start(&url).await?;
        let holder = with_long_limits(&heartbeats.url(&url)).identity("holder").default_timeout(None);
        let holder = holder.session_timeout(PATIENCE * 10).pool(PgPool::connect(&url).await?).await?;
        let other = with_long_limits(&url).await?;
        book(&holder, &[1], async {}).await?;
        let take_over = async || {
            if other.inspect("/accounts/1").await?[0].name != "transaction" {
                return Ok(false);
            }
            let shown = other.admin().list("/", None, 10).await?.locks.remove(0).holders.remove(0);
            assert_eq!(shown.identity.as_deref(), Some("holder"));
            // The holder must not find out by itself, just as if it were paused.
            heartbeats.black_hole(Direction::Both);
            if is_broken {
                assert!(other.admin().break_lock(&shown).await?);
            } else {
                server.sql(&url, "DELETE FROM zklock_session WHERE identity = 'holder'").await?;
            }
            drop(other.mutex("/accounts/1").acquire().await?);
            anyhow::Ok(true)
        };
        let is_taken_over = async || {
            server.sql(&url, "UPDATE zklock_fence SET updated_at = now() + '1 day'").await.unwrap();
            let ((start, started), (finish, finished)) = (oneshot::channel(), oneshot::channel::<()>());
            let work = async {
                start.send(()).unwrap();
                let _ = finished.await;
            };
            let (booked, is_taken_over) = tokio::join!(book(&holder, &[1], work), async {
                let _finish = finish;
                started.await.unwrap();
                take_over().await.unwrap()
            });
            assert_eq!(booked.is_err(), is_taken_over);
            is_taken_over
        };
        wait_until(PATIENCE, "the end of a transaction lock", is_taken_over).await?;
    }
    Ok(())
}

const ENTRIES: &str = "SELECT count(*) FROM zklock_line";
const WAITERS: &str =
    "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'";
const ADVISORY_LOCKS: &str = "SELECT count(*) FROM pg_locks JOIN pg_database d ON d.oid = database \
                              WHERE locktype = 'advisory' AND datname = current_database()";

/// A call with a long `wait` gives way before it begins again, and so calls the function a third time.
#[tokio::test]
async fn g01_a_call_begins_again_once_after_the_clock_stepped_back_and_keeps_its_locks() -> Result<()> {
    let server = Postgres::shared().await?;
    let url = server.create_database("start_time").await?;
    let proxy = Proxy::start(&url).await?;
    let other = with_long_limits(&url).await?;
    for (step, wait, expected) in
        [("0", PATIENCE, 1), ("1 day", PATIENCE, 2), ("1 day", LONGER_THAN_TIMEOUT, 3)]
    {
        let locks =
            with_long_limits(&url).default_wait(wait).pool(PgPool::connect(&proxy.url(&url)).await?).await?;
        book(&locks, &[1], async {}).await?;
        let is_counted = async || {
            server
                .sql(&url, &format!("UPDATE zklock_fence SET updated_at = now() + '{step}'"))
                .await
                .unwrap();
            let calls = proxy.count("zklock_begin_v3(");
            let is_held = async {
                assert!(other.mutex("/accounts/2").wait(Duration::ZERO).acquire().await.is_err());
            };
            book(&locks, &[1, 2], is_held).await.unwrap().1.is_some() && calls.seen() == expected
        };
        wait_until(PATIENCE, "the expected number of calls", is_counted).await?;
    }
    Ok(())
}
