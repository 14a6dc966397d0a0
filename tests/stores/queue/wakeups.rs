//! On MariaDB and MySQL, a process that keeps waiting opens listeners, which are connections that wait for
//! the removal of the entry ahead. Without them, its waiters must still get their locks.

use std::time::Duration;

use tokio::task::JoinHandle;
use zklock::{Guard, Locks};
use zklock_fixtures::{Outcome, queued, soon, until};
use zklock_testkit::{MariaDb, MySql, Proxy, Request};

use super::store::{Store, at};

/// Only a listener's wait contains this text.
const LISTENER_WAIT: &str = "SELECT GET_LOCK('zklock:";

#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_same_holds_on_mysql() -> Outcome {
    Ok(MySql::repeat("wakeups::", &["on_mysql", "short_of_connections"]).await?)
}

#[tokio::test]
async fn a_handover_needs_few_requests_however_long_the_holder_takes() -> Outcome {
    let scene = Scene::new(&Store::mariadb().await?.url).await?;
    let clock_proxy = Proxy::start(&scene.url).await?;
    let clock = at(&clock_proxy.url(&scene.url)).await?;

    // The holder keeps the lock for 40 polls of a waiter that never gets a listener, because a try has no
    // lock to listen for. Those polls serve as the clock, and a waiter without wakeups would send as many.
    let count_requests = async || {
        let clock_guard = scene.holder.mutex("/clock").try_acquire().await?.ok_or("the clock is taken")?;
        let requests = scene.proxy.count(Request::Any);
        let (guard, waiter) = scene.wait_behind_holder("/orders").await?;

        let ticks = clock_proxy.count("COMMIT");
        let clock_waiter = tokio::spawn(clock.mutex("/clock").wait(None).acquire());
        until("40 polls", async || ticks.seen() >= 40).await?;
        hand_over(guard, waiter).await?;

        let seen = requests.seen();
        hand_over(clock_guard, clock_waiter).await?;
        Outcome::Ok(seen)
    };

    // The first handovers have no listener yet.
    let mut counts = Vec::new();
    while counts.last().is_none_or(|&count| count > 20) {
        assert!(counts.len() < 12, "the handovers needed these numbers of requests: {counts:?}");
        counts.push(count_requests().await?);
    }
    Ok(())
}

#[tokio::test]
async fn an_occasional_wait_opens_no_connection() -> Outcome {
    let scene = Scene::new(&Store::mariadb().await?.url).await?;
    let connections = scene.proxy.accepted();

    let polls = scene.proxy.count("COMMIT");
    let (guard, waiter) = scene.wait_behind_holder("/orders").await?;
    until("20 polls", async || polls.seen() >= 20).await?;
    hand_over(guard, waiter).await?;

    assert_eq!(scene.proxy.accepted(), connections);
    Ok(())
}

#[tokio::test]
async fn many_paths_share_two_listeners_that_close_when_the_waits_end() -> Outcome {
    let scene = Scene::new(&Store::mariadb().await?.url).await?;

    let mut waits = Vec::new();
    for account in 0..10 {
        waits.push(scene.wait_behind_holder(&format!("/accounts/{account}")).await?);
    }
    until("two listeners", async || scene.proxy.connections() == 3).await?;

    for (guard, waiter) in waits {
        assert!(scene.proxy.connections() <= 3, "{} connections", scene.proxy.connections());
        hand_over(guard, waiter).await?;
    }
    until("only the lock connection", async || scene.proxy.connections() == 1).await
}

#[tokio::test]
async fn g01_a_wakeup_grants_nothing_while_the_holder_has_its_entry() -> Outcome {
    let store = Store::mariadb().await?;
    let scene = Scene::new(&store.url).await?;
    let (guard, waiter) = scene.wait_with_listener().await?;

    // The server releases the entry's named lock with the connection, but the entry stays.
    let owner = store
        .sql(
            "SELECT IS_USED_LOCK(CONCAT('zklock:', LEFT(SHA2(CONCAT(ensemble, path), 256), 32), ':', ticket)) \
             FROM zklock_server, zklock_line ORDER BY ticket LIMIT 1",
        )
        .await?;
    store.sql(&format!("KILL {owner}")).await?;

    let statuses = scene.proxy.count("UUID_SHORT()");
    until("10 status queries", async || statuses.seen() >= 10).await?;
    assert!(!waiter.is_finished());

    hand_over(guard, waiter).await
}

#[tokio::test]
async fn a_waiter_finds_its_grant_if_the_entry_ahead_is_removed_without_a_wakeup() -> Outcome {
    let store = Store::mariadb().await?;
    let scene = Scene::new(&store.url).await?;
    let (_guard, waiter) = scene.wait_with_listener().await?;

    store.sql("DELETE FROM zklock_line ORDER BY ticket LIMIT 1").await?;
    soon("the grant", waiter).await??.release().await?;
    Ok(())
}

#[tokio::test]
async fn g07_a_listener_that_hangs_costs_neither_a_grant_nor_a_held_lock() -> Outcome {
    let scene = Scene::new(&Store::mariadb().await?.url).await?;
    let kept = scene.waiter.mutex("/kept").acquire().await?;

    let hanging = scene.proxy.hold_request(LISTENER_WAIT, 1);
    let (guard, waiter) = scene.wait_with_listener().await?;
    hanging.fired().await?;

    let heartbeats = scene.proxy.count("UPDATE zklock_session SET beat");
    hand_over(guard, waiter).await?;
    until("three heartbeats", async || heartbeats.seen() >= 3).await?;
    Ok(kept.release().await?)
}

#[tokio::test]
async fn handovers_go_on_if_new_connections_are_refused() -> Outcome {
    let scene = Scene::new(&Store::mariadb().await?.url).await?;
    scene.proxy.refuse();

    for _ in 0..10 {
        let (guard, waiter) = scene.wait_behind_holder("/orders").await?;
        hand_over(guard, waiter).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_server_that_is_short_of_connections_keeps_them_for_the_application() -> Outcome {
    let server = MariaDb::builder().max_connections(10).start().await?;
    let url = server.create_database("shop").await?;
    let scene = Scene::new(&url).await?;

    // With the two lock connections, the server has eight of its ten in use.
    let application = zklock::sqlx::MySqlPool::connect(&url).await?;
    let mut in_use = Vec::new();
    for _ in 0..6 {
        in_use.push(application.acquire().await?);
    }

    let checks = scene.proxy.count("Threads_connected");
    let waits = scene.proxy.count(LISTENER_WAIT);
    let has_checked = async || {
        let (guard, waiter) = scene.wait_behind_holder("/orders").await.unwrap();
        hand_over(guard, waiter).await.unwrap();
        checks.seen() > 0
    };
    until("a check of the spare connections", has_checked).await?;

    let (guard, waiter) = scene.wait_behind_holder("/orders").await?;
    until("only the lock connection", async || scene.proxy.connections() == 1).await?;
    hand_over(guard, waiter).await?;

    assert_eq!((checks.seen(), waits.seen()), (1, 0));
    Ok(())
}

type Waiter = JoinHandle<Result<Guard, zklock::Error>>;

/// Two processes, of which the one that waits connects through a proxy.
struct Scene {
    url: String,
    holder: Locks,
    waiter: Locks,
    proxy: Proxy,
}

impl Scene {
    async fn new(url: &str) -> Outcome<Self> {
        // A long session makes heartbeats rare, and lets the holder outlast the loss of its connection.
        let holder = at(url).session_timeout(Duration::from_mins(1)).await?;
        let proxy = Proxy::start(url).await?;
        let waiter = at(&proxy.url(url)).await?;
        Ok(Self { url: url.to_owned(), holder, waiter, proxy })
    }

    async fn wait_behind_holder(&self, path: &str) -> Outcome<(Guard, Waiter)> {
        let guard = self.holder.mutex(path).acquire().await?;
        let waiter = tokio::spawn(self.waiter.mutex(path).wait(None).acquire());
        queued(&self.holder, path, 2).await?;
        Ok((guard, waiter))
    }

    /// Repeats handovers until a listener waits for the holder's entry.
    async fn wait_with_listener(&self) -> Outcome<(Guard, Waiter)> {
        for _ in 0..100 {
            let waits = self.proxy.count(LISTENER_WAIT);
            let polls = self.proxy.count("COMMIT");
            let (guard, waiter) = self.wait_behind_holder("/orders").await?;

            until("a listener or 10 polls", async || waits.seen() > 0 || polls.seen() >= 10).await?;
            if waits.seen() > 0 {
                return Ok((guard, waiter));
            }
            hand_over(guard, waiter).await?;
        }
        Err("100 waits in a row had no listener".into())
    }
}

async fn hand_over(guard: Guard, waiter: Waiter) -> Outcome {
    guard.release().await?;
    Ok(soon("the grant", waiter).await??.release().await?)
}
