//! Tests of sessions that expire, and of lock servers that stop responding, while a body is
//! writing.

use std::{sync::Arc, time::Duration};

use tokio::task::JoinHandle;
use zklock::{Error, LocksBuilder, LostReason, sqlx::ConnectOptions as _};
use zklock_fixtures::{
    Outcome, Paused, Problem, are_locks_in_database,
    lock_server::node,
    pause, queued,
    shop::{Links, Then, any_store},
    soon, until,
};
use zklock_testkit::{Direction, Proxy, Request, ZooKeeper};

use super::{
    Shop, open_transactions,
    orders::{Form, execute, in_each_form, warm_up, write, write_as},
};

/// The identity of the process behind the proxy.
const FIRST: &str = "the first";

/// A test setup with two processes. `shop` connects through proxies, and `other` connects directly.
struct Stage {
    form: Form,
    /// The URL of the lock store.
    url: String,
    proxy: Proxy,
    database: Proxy,
    shop: Arc<Shop>,
    other: Arc<Shop>,
}

impl Stage {
    async fn set(form: Form, settings: impl FnOnce(LocksBuilder) -> LocksBuilder) -> Outcome<Self> {
        let store = any_store().await?;
        let (shop, links) = Shop::linked(&store, |locks| settings(locks.identity(FIRST))).await?;
        let Links { lock_server: proxy, database } = links;
        if let Form::Any = form {
            // Open the pool's connection first. Without an idle connection, the call would use a
            // queue entry instead of a transaction lock.
            warm_up(&shop).await?;
        }
        let other = shop.beside(&store).await?;
        let url = store.url(&shop.url).to_owned();
        Ok(Self { form, url, proxy, database, shop: Arc::new(shop), other: Arc::new(other) })
    }

    fn spawn(&self, shop: &Arc<Shop>, id: i64, then: Then) -> Call {
        let (shop, form) = (shop.clone(), self.form);
        tokio::spawn(async move { write_as(&shop, form, id, then).await })
    }

    /// Starts a call that pauses in its body, and a call of the other process that queues behind
    /// it.
    async fn call(&self) -> Outcome<(Call, Paused, Call)> {
        let (at, mut paused) = pause();
        let call = self.spawn(&self.shop, 1, Then::Pause(at));
        paused.reached().await?;
        let next = self.spawn(&self.other, 2, Then::Return);
        queued(&self.other.locks, "/orders", 2).await?;
        Ok((call, paused, next))
    }

    /// Disconnects `shop` from the lock server, and waits until `shop` has noticed.
    async fn disconnect(&self) -> Outcome {
        self.proxy.refuse();
        self.proxy.cut();
        until("the client to notice", async || {
            let probe = self.shop.locks.mutex("/probe").wait(Duration::from_millis(50)).acquire().await;
            matches!(probe, Err(Error::Unavailable { .. }))
        })
        .await
    }

    /// Expires the session of `shop` on the server, without notifying `shop`. `place` is the
    /// position of its entry in the queue.
    async fn expire(&self, place: usize) -> Outcome {
        if are_locks_in_database() {
            self.proxy.refuse();
            self.proxy.cut();
            let end = format!("DELETE FROM zklock_session WHERE identity = '{FIRST}'");
            assert_eq!(execute(&self.other, &end).await?, 1);
            return Ok(self.proxy.heal()?);
        }
        let zookeeper = ZooKeeper::shared().await?;
        let entry = self.other.locks.inspect("/orders").await?.swap_remove(place);
        let node = zookeeper.node(&node(&self.url, &format!("/orders/{}", entry.name))).await?;
        let session = node.ok_or("the entry has no node")?.ephemeral_owner;
        // The testkit expires a session by connecting as that session. Keep the real client away,
        // or the two would keep taking the session from each other.
        self.proxy.refuse();
        self.proxy.cut();
        zookeeper.expire_session(session).await?;
        Ok(self.proxy.heal()?)
    }

    async fn open_transactions(&self) -> Outcome<i64> {
        Ok(open_transactions(&mut self.shop.options().connect().await?).await?)
    }

    /// Checks that only the next holder's write was committed, that later calls work, and that
    /// nothing is left behind.
    async fn only_the_next_one_wrote(&self, next: Call) -> Outcome {
        soon("the next call", next).await??;
        assert!(!self.shop.is_written(1).await? && self.shop.is_written(2).await?);
        soon("a later call", write(&self.shop, 3, Then::Return)).await?;
        self.shop.is_clean().await?;
        self.other.is_clean().await
    }
}

type Call = JoinHandle<Result<(), Problem>>;

fn reason(result: Result<(), Problem>) -> LostReason {
    match result {
        Err(Problem::Lock(Error::Lost { reason, .. })) => reason,
        result => panic!("{result:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g07_a_session_that_ends_stops_the_body_and_rolls_it_back() -> Outcome {
    Box::pin(in_each_form(session_ends)).await
}

async fn session_ends(form: Form) -> Outcome {
    let stage = Stage::set(form, |locks| locks).await?;
    let (call, _paused, next) = stage.call().await?;
    stage.expire(0).await?;
    let reason = reason(soon("the end of the body", call).await?);
    assert!(matches!(reason, LostReason::SessionExpired | LostReason::Unconfirmed), "{reason:?}");
    stage.only_the_next_one_wrote(next).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g07_a_silent_server_stops_the_body_and_rolls_it_back() -> Outcome {
    Box::pin(in_each_form(server_falls_silent)).await
}

async fn server_falls_silent(form: Form) -> Outcome {
    let stage = Stage::set(form, |locks| locks.session_timeout(Duration::from_secs(6))).await?;
    let (call, _paused, next) = stage.call().await?;
    stage.proxy.black_hole(Direction::Both);
    assert_eq!(reason(soon("the end of the body", call).await?), LostReason::Unconfirmed);
    assert!(!stage.shop.is_written(1).await?);
    soon("the next call", next).await??;
    stage.proxy.heal()?;
    let next = stage.spawn(&stage.other, 4, Then::Return);
    stage.only_the_next_one_wrote(next).await
}

/// The body succeeds while the lock server is unreachable, so COMMIT must wait for the reconnect.
/// This applies only to queue entries, because a transaction lock does not depend on a second
/// connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g07_no_commit_starts_while_disconnected() -> Outcome {
    // Use a long session timeout, so that the lock cannot be lost before the body ends.
    let stage = Stage::set(Form::queued(), |locks| locks.session_timeout(Duration::from_mins(1))).await?;
    let (call, mut paused, next) = stage.call().await?;
    stage.disconnect().await?;
    paused.go_on();
    // This probe takes 500 ms, which is far longer than a premature COMMIT would need.
    let probe = stage.shop.locks.mutex("/probe").wait(Duration::from_millis(500)).acquire().await;
    assert!(matches!(probe, Err(Error::Unavailable { .. })), "{probe:?}");
    assert!(!call.is_finished() && !next.is_finished());
    assert!(!stage.shop.is_written(1).await?);
    stage.proxy.heal()?;
    soon("the answer", call).await??;
    soon("the next call", next).await??;
    for id in [1, 2] {
        assert!(stage.shop.is_written(id).await?, "{id}");
    }
    stage.shop.is_clean().await?;
    stage.other.is_clean().await
}

/// The caller is cancelled while its COMMIT waits for the lock server. The transaction must end
/// before the lock is released.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g05_cancelling_a_commit_that_waits_for_the_lock_server_rolls_back() -> Outcome {
    let stage = Stage::set(Form::queued(), |locks| locks.session_timeout(Duration::from_mins(1))).await?;
    let (call, mut paused, next) = stage.call().await?;
    stage.disconnect().await?;
    paused.go_on();
    // This probe takes 500 ms, which gives the call ample time to start waiting for the lock
    // server.
    let probe = stage.shop.locks.mutex("/probe").wait(Duration::from_millis(500)).acquire().await;
    assert!(matches!(probe, Err(Error::Unavailable { .. })), "{probe:?}");
    assert_eq!(stage.open_transactions().await?, 1, "COMMIT did not wait");
    call.abort();
    until("the transaction to end", async || stage.open_transactions().await.is_ok_and(|open| open == 0))
        .await?;
    stage.proxy.heal()?;
    stage.only_the_next_one_wrote(next).await
}

/// COMMIT waits for the lock server, which stays unreachable until the session may have expired.
/// The call must give up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g07_a_commit_waits_no_longer_than_the_lock_is_held() -> Outcome {
    let stage = Stage::set(Form::queued(), |locks| locks.session_timeout(Duration::from_secs(6))).await?;
    let (call, mut paused, next) = stage.call().await?;
    stage.disconnect().await?;
    paused.go_on();
    assert_eq!(reason(soon("the answer", call).await?), LostReason::Unconfirmed);
    stage.proxy.heal()?;
    stage.only_the_next_one_wrote(next).await
}

/// The session expires while COMMIT is in flight, and the call must still report the database's
/// reply. The next holder already has the lock, but the fence row makes its transaction wait.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g07_the_reply_to_a_commit_counts_although_the_session_expires() -> Outcome {
    let stage = Stage::set(Form::queued(), |locks| locks.grace(Duration::from_mins(1))).await?;
    warm_up(&stage.shop).await?;
    let commit = stage.database.hold_request(Request::Commit, 1);
    let call = stage.spawn(&stage.shop, 1, Then::Return);
    commit.fired().await?;
    let next = stage.spawn(&stage.other, 2, Then::Return);
    queued(&stage.other.locks, "/orders", 2).await?;
    stage.expire(0).await?;
    until("the next holder to wait for the row", async || {
        stage.other.waiting().await.is_ok_and(|waiting| waiting == 1)
    })
    .await?;
    assert!(!call.is_finished() && !next.is_finished());
    commit.release();
    soon("the answer", call).await??;
    soon("the next call", next).await??;
    assert!(stage.shop.is_written(1).await? && stage.shop.is_written(2).await?);
    stage.shop.is_clean().await?;
    stage.other.is_clean().await
}

/// An operator deletes the holder's node. The body must be stopped and rolled back, and the error
/// must give the reason.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g07_a_holder_whose_node_is_deleted_is_stopped_and_rolled_back() -> Outcome {
    let stage = Stage::set(Form::queued(), |locks| locks).await?;
    let (call, _paused, next) = stage.call().await?;
    delete(&stage, 0).await?;
    assert_eq!(reason(soon("the end of the body", call).await?), LostReason::NodeGone);
    stage.only_the_next_one_wrote(next).await
}

/// A waiter whose node is deleted joins the queue again and eventually gets the lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g09_a_waiter_whose_entry_is_deleted_queues_again() -> Outcome {
    let stage = Stage::set(Form::queued(), |locks| locks).await?;
    let (call, mut paused, next) = stage.call().await?;
    let deleted = delete(&stage, 1).await?;
    until("the waiter to join the queue again", async || {
        let queue = stage.other.locks.inspect("/orders").await;
        queue.is_ok_and(|queue| queue.len() == 2 && queue.iter().all(|entry| entry.name != deleted))
    })
    .await?;
    assert!(!call.is_finished() && !next.is_finished());
    paused.go_on();
    soon("the holder", call).await??;
    soon("the waiter", next).await??;
    assert!(stage.shop.is_written(1).await? && stage.shop.is_written(2).await?);
    stage.shop.is_clean().await
}

/// Deletes the node or row at position `place` in the queue, and returns its name.
async fn delete(stage: &Stage, place: usize) -> Outcome<String> {
    let name = stage.other.locks.inspect("/orders").await?.swap_remove(place).name;
    if let Some(ticket) = name.strip_prefix("ticket ") {
        let delete = format!("DELETE FROM zklock_line WHERE path = '/orders' AND ticket = {ticket}");
        assert_eq!(execute(&stage.other, &delete).await?, 1);
    } else {
        let node = node(&stage.url, &format!("/orders/{name}"));
        assert!(ZooKeeper::shared().await?.delete_node(&node).await?);
    }
    Ok(name)
}

/// If a waiter's session expires, zklock queues the call again in a new session, and the caller
/// sees no error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g08_a_waiting_call_whose_session_ends_is_served_in_the_next_one() -> Outcome {
    let stage = Stage::set(Form::queued(), |locks| locks).await?;
    let holder = soon("the lock", stage.other.locks.mutex("/orders").acquire()).await?;
    let waiting = stage.spawn(&stage.shop, 1, Then::Return);
    queued(&stage.other.locks, "/orders", 2).await?;
    let before = stage.other.locks.inspect("/orders").await?.swap_remove(1).name;
    stage.expire(1).await?;
    until("the waiter to join the queue again", async || {
        let queue = stage.other.locks.inspect("/orders").await;
        queue.is_ok_and(|queue| queue.len() == 2 && queue[1].name != before)
    })
    .await?;
    assert!(holder.is_held() && !waiting.is_finished());
    holder.release().await?;
    soon("the waiting call", waiting).await??;
    assert!(stage.shop.is_written(1).await?);
    stage.shop.is_clean().await
}

zklock_fixtures::also_with_locks_in_database! {
    g07_a_session_that_ends_stops_the_body_and_rolls_it_back
    g07_a_silent_server_stops_the_body_and_rolls_it_back
    g07_no_commit_starts_while_disconnected
    g05_cancelling_a_commit_that_waits_for_the_lock_server_rolls_back
    g07_a_commit_waits_no_longer_than_the_lock_is_held
    g07_the_reply_to_a_commit_counts_although_the_session_expires
    g07_a_holder_whose_node_is_deleted_is_stopped_and_rolled_back
    g09_a_waiter_whose_entry_is_deleted_queues_again
    g08_a_waiting_call_whose_session_ends_is_served_in_the_next_one
}
