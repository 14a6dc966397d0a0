//! Tests of holders and waiters whose connection is cut or delayed.

use std::time::Duration;

use zklock_testkit::{Direction, Op, Proxy, until_answered};

use super::scene::{Scene, confirmed};
use super::support::{
    Peer, SESSION, SOON, chroot, fair, release, unfair, until, wait_for_queue, wait_for_watch, within,
};
use crate::{
    background::clock::Tick,
    error::{Error, LostReason},
    hold::State,
};

#[tokio::test]
async fn a_waiter_whose_watch_is_lost_with_the_connection_still_wakes() {
    let scene = Scene::new("rewatch").await;
    let hold = scene.other.lock("/a").await;
    let waiting = scene.peer.start(fair("/a", SOON));
    wait_for_queue(scene.server, &scene.chroot, "/a", 2).await;
    // After the next heartbeat, the waiter has set its watch.
    let session = scene.peer.session().unwrap();
    confirmed(&session).await;
    scene.proxy.refuse();
    scene.proxy.cut();
    until("disconnected", async || !session.lease.is_connected()).await;
    release(hold).await;
    scene.proxy.heal().unwrap();
    release(within(SOON, waiting).await.unwrap().unwrap()).await;
}

/// How a waiter monitors its own node when that node is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Known {
    /// The waiter has just arrived, and may not be watching its node yet.
    New,
    /// The watch budget is exhausted, so the node is not watched.
    NoBudget,
    /// The node is watched.
    Watched,
    /// The node is watched, but the connection is lost before the delete.
    Reconnects,
}

/// The waiter's successor in another process sees the deletion and takes the lock, so the waiter
/// must not take it too.
#[tokio::test]
async fn a_waiter_whose_node_was_deleted_is_not_granted_when_its_turn_comes() {
    for known in [Known::New, Known::NoBudget, Known::Watched, Known::Reconnects] {
        let scene = Scene::new("overtaken").await;
        let directory = format!("{}/a", scene.chroot.path());
        let queue = async || scene.server.children(&directory).await.unwrap();
        let hold = scene.other.lock("/a").await;
        let holder = queue().await.remove(0);
        let session = scene.peer.session().unwrap();
        let take = || session.watch_budget.own.try_take(1);
        let _budget: Vec<_> = std::iter::from_fn(take).take_while(|_| known == Known::NoBudget).collect();
        let waiting = scene.peer.start(fair("/a", 3 * SOON));
        wait_for_watch(scene.server, &scene.peer, &format!("{directory}/{holder}")).await;
        let own = queue().await.into_iter().find(|name| *name != holder).unwrap();
        let own = format!("{directory}/{own}");
        if matches!(known, Known::Watched | Known::Reconnects) {
            wait_for_watch(scene.server, &scene.peer, &own).await;
        }
        let next = Peer::connect(&scene.chroot.url(), "next").await;
        let next = next.start(fair("/a", SOON));
        wait_for_queue(scene.server, &scene.chroot, "/a", 3).await;
        // Delay the events, so that the waiter learns of both deletions at once.
        match known {
            Known::New | Known::NoBudget | Known::Watched => scene.proxy.black_hole(Direction::ToClient),
            Known::Reconnects => {
                scene.proxy.refuse();
                scene.proxy.cut();
                until("disconnected", async || !session.lease.is_connected()).await;
            }
        }
        scene.server.delete_node(&own).await.unwrap();
        release(hold).await;
        let next = within(SOON, next).await.unwrap().unwrap();
        scene.proxy.heal().unwrap();
        wait_for_queue(scene.server, &scene.chroot, "/a", 2).await;
        assert!(next.is_held() && !waiting.is_finished(), "{known:?}: two holders");
        release(next).await;
        release(within(SOON, waiting).await.unwrap().unwrap()).await;
    }
}

/// The paths exceed the watch budget. Some nodes
/// therefore go unwatched, and their waiters must still get their turns.
#[tokio::test]
async fn a_session_with_many_long_watched_paths_survives_a_reconnect() {
    const EACH: usize = 120;
    let (server, chroot) = chroot("many-watches").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::connect(&chroot.via(proxy.addr()).url(), "a").await;
    let other = Peer::connect(&chroot.url(), "b").await;
    let (mut holds, mut theirs, mut waiting) = (Vec::new(), Vec::new(), Vec::new());
    for number in 0..EACH {
        let path = |kind| format!("/{kind}{number:0>400}");
        holds.push(peer.lock(&path("held")).await);
        theirs.push(other.lock(&path("fair")).await);
        theirs.push(other.lock_unfair(&path("plain")).await);
        let wait = Duration::from_mins(10);
        waiting.push(peer.start(fair(&path("fair"), wait)));
        waiting.push(peer.start(unfair(&path("plain"), wait)));
    }
    // Locks are watched after one second, until the watch budget runs out.
    let session = peer.session().unwrap();
    let is_full = || session.watch_budget.own.try_take(1_000).is_none();
    until("no more can be watched", async || session.watched() == EACH || is_full()).await;
    confirmed(&session).await;
    proxy.refuse();
    proxy.cut();
    until("disconnected", async || !session.lease.is_connected()).await;
    proxy.heal().unwrap();
    until("connected again", async || session.lease.is_connected()).await;
    assert!(holds.iter().all(|hold| hold.is_held()));
    // Start with the last waiters, which got no watch.
    for hold in theirs.into_iter().rev() {
        release(hold).await;
    }
    for next in waiting.into_iter().rev() {
        release(within(SOON, next).await.unwrap().unwrap()).await;
    }
    // Polling must detect the deletion of a held node that can never be watched.
    let _budget: Vec<_> = std::iter::from_fn(|| session.watch_budget.own.try_take(1)).collect();
    let node = session.not_watched().pop().expect("the watch budget covered every node");
    server.delete_node(&format!("{}{}", chroot.path(), node.path())).await.unwrap();
    until("it is noticed", async || !holds.iter().all(|hold| hold.is_held())).await;
}

#[tokio::test]
async fn a_disconnected_holder_stops_before_the_next_grant() {
    for direction in [Direction::ToServer, Direction::ToClient, Direction::Both] {
        let scene = Scene::expiring("cutoff").await;
        let holds = [scene.peer.lock("/a").await, scene.peer.lock_unfair("/p").await];
        let next = [scene.other.start(fair("/a", 3 * SOON)), scene.other.start(unfair("/p", 3 * SOON))];
        wait_for_queue(scene.server, &scene.chroot, "/a", 2).await;
        let session = scene.peer.session().unwrap();
        scene.proxy.black_hole(direction);
        let cut = Tick::now();
        let mut granted = Vec::new();
        for (hold, next) in holds.iter().zip(next) {
            granted.push(within(2 * SOON, next).await.unwrap().unwrap());
            assert!(!hold.is_held(), "two holders");
            assert_eq!(within(SOON, hold.ended()).await, LostReason::Unconfirmed);
        }
        assert!(session.lease.valid_until() < cut + SESSION);
        drop(session);
        for (hold, next) in holds.into_iter().zip(granted) {
            // This release belongs to a session that has ended, and must not delete the new
            // holder's node.
            hold.release();
            scene.proxy.heal().unwrap();
            let again = scene.peer.lock("/b").await;
            assert!(next.is_held());
            assert!(matches!(hold.state(), State::Ended(LostReason::Unconfirmed)));
            release(next).await;
            release(again).await;
        }
    }
}

#[tokio::test]
async fn a_directory_deleted_between_two_steps_is_created_again() {
    let scene = Scene::new("between").await;
    // The directory is cached as existing, but is deleted before the contender is created.
    let directory = format!("{}/a", scene.chroot.path());
    scene.server.create_node(&directory, b"").await.unwrap();
    release(scene.peer.lock("/a").await).await;
    let rule = scene.proxy.hold_request(Op::Multi, 1);
    let waiting = scene.peer.start(fair("/a", SOON));
    rule.fired().await.unwrap();
    assert!(scene.server.delete_node(&directory).await.unwrap());
    rule.release();
    release(within(SOON, waiting).await.unwrap().unwrap()).await;
    // The directory and all contenders are deleted before the waiter's listing.
    let hold = scene.other.lock("/a").await;
    let rule = scene.proxy.hold_request(Op::GetChildren, 1);
    let waiting = scene.peer.start(fair("/a", SOON));
    rule.fired().await.unwrap();
    for name in scene.server.children(&directory).await.unwrap() {
        scene.server.delete_node(&format!("{directory}/{name}")).await.unwrap();
    }
    assert!(scene.server.delete_node(&directory).await.unwrap());
    rule.release();
    let next = within(SOON, waiting).await.unwrap().unwrap();
    scene.assert_one_node("/a", &next).await;
    assert_eq!(within(SOON, hold.ended()).await, LostReason::NodeGone);
    release(next).await;
    // The predecessor is deleted between the listing and the watch.
    let hold = scene.other.lock("/b").await;
    let rule = scene.proxy.hold_request(Op::GetData, 1);
    let waiting = scene.peer.start(fair("/b", SOON));
    rule.fired().await.unwrap();
    release(hold).await;
    rule.release();
    release(within(SOON, waiting).await.unwrap().unwrap()).await;
}

/// The servers are healthy throughout. A request in flight at the deadline must not turn `Busy`
/// into `Unavailable`.
#[tokio::test]
async fn a_wait_that_expires_during_a_listing_returns_busy() {
    until_answered(expire_during_a_listing).await.unwrap();
}

/// Returns `Unavailable` if the deadline was noticed so late that the listing had been pending for a
/// second. The server then rightly counts as silent.
async fn expire_during_a_listing() -> Result<(), Error> {
    let (server, chroot) = chroot("lastlook").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let (first, second) = (Peer::connect(&chroot.url(), "a").await, Peer::connect(&chroot.url(), "b").await);
    let last = Peer::connect(&chroot.via(proxy.addr()).url(), "c").await;
    let hold = first.lock("/a").await;
    let between = second.start(fair("/a", SOON));
    wait_for_queue(server, &chroot, "/a", 2).await;
    let wait = Duration::from_secs(4);
    let late = tokio::time::Instant::now() + wait - Duration::from_millis(300);
    let waiting = last.start(fair("/a", wait));
    wait_for_queue(server, &chroot, "/a", 3).await;
    // Remove the predecessor late in the wait, so that the waiter must list the directory again.
    tokio::time::sleep_until(late).await;
    let look = proxy.hold_reply(Op::GetChildren, 1);
    between.abort();
    let error = within(SOON, waiting).await.unwrap().unwrap_err();
    if matches!(error, Error::Unavailable { .. }) && late.elapsed() >= Duration::from_secs(1) {
        return Err(error);
    }
    // On a slow machine the wait may end before the listing, and `Busy` is right then too.
    assert!(matches!(error, Error::Busy { .. }), "{error}");
    look.release();
    release(hold).await;
    Ok(())
}
