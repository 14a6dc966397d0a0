//! Tests of session expiry, outages and nodes that an operator deletes.

use std::{
    task::Context,
    time::{Duration, Instant},
};

use zklock_testkit::{Direction, Op, Proxy, Rule, ZooKeeper as Server, wait_until};
use zookeeper_client as zk;

use super::support::{
    PATIENT, Peer, SESSION, SOON, chroot, config, count, fair, made_up, panicking, release, request, unfair,
    until, wait_for_queue, wait_for_watch, within,
};
use crate::{
    background::clock::Tick,
    error::{Error, LostReason},
    hold::State,
    store::{
        Store,
        zookeeper::{
            batch,
            config::Config,
            nodes::{
                janitor::OLD,
                own::{Membership, OwnNode},
            },
            session::Session,
        },
    },
};

/// Expires the peer's session by taking it over with a second client and closing it. The peer is
/// blocked meanwhile, because two clients of one session keep taking it from each other.
async fn expire(server: &Server, proxy: &Proxy, peer: &Peer) {
    let session = peer.session().unwrap();
    let info = session.client().unwrap().session().clone();
    drop(session);
    proxy.refuse();
    proxy.cut();
    let second = zk::Client::connector().with_session(info).connect(server.connect_string()).await.unwrap();
    let mut states = second.state_watcher();
    drop(second);
    within(SOON, async { while !states.changed().await.is_terminated() {} }).await;
    proxy.heal().unwrap();
}

#[tokio::test]
async fn an_expired_session_ends_its_holds_and_is_replaced() {
    let (server, chroot) = chroot("expire").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::connect(&chroot.via(proxy.addr()).url(), "a").await;
    let other = Peer::connect(&chroot.url(), "b").await;
    let (fair_hold, plain_hold) = (peer.lock("/a").await, peer.lock_unfair("/p").await);
    let held_by_other = other.lock("/b").await;
    // These two calls wait in the session that expires, and must get their locks in the next one.
    let (behind_own, behind_other) = (peer.start(fair("/a", SOON)), peer.start(fair("/b", SOON)));
    wait_for_queue(server, &chroot, "/a", 2).await;
    wait_for_queue(server, &chroot, "/b", 2).await;
    let id = peer.session().unwrap().id();
    expire(server, &proxy, &peer).await;
    for hold in [&fair_hold, &plain_hold] {
        // `Unconfirmed` occurs only if the machine is so busy that the lease expires first.
        let reason = within(SOON, hold.ended()).await;
        assert!(matches!(reason, LostReason::SessionExpired | LostReason::Unconfirmed));
        assert!(!hold.is_held());
    }
    let hold = within(SOON, behind_own).await.unwrap().unwrap();
    assert!(hold.is_held() && hold.token() > fair_hold.token());
    assert_ne!(peer.session().unwrap().id(), id);
    // A late release of an old hold must not affect the new one.
    release(fair_hold).await;
    release(plain_hold).await;
    let again = peer.lock_unfair("/p").await;
    assert!(hold.is_held() && again.is_held());
    assert_eq!(count(server, &chroot, "/a").await, 1);
    release(held_by_other).await;
    release(within(SOON, behind_other).await.unwrap().unwrap()).await;
    release(hold).await;
    release(again).await;
}

/// The supervisor wakes all holders when a session ends, and must survive that to open the next
/// session.
#[tokio::test]
async fn a_waker_that_panics_does_not_keep_the_next_session_away() {
    let (server, chroot) = chroot("panics").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::connect(&chroot.via(proxy.addr()).url(), "a").await;
    let holds = [peer.lock("/a").await, peer.lock("/b").await, peer.lock_unfair("/p").await];
    let waker = panicking();
    let mut all: Vec<_> = holds.iter().map(|hold| Box::pin(hold.ended())).collect();
    for ended in &mut all {
        assert!(ended.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    }
    expire(server, &proxy, &peer).await;
    release(peer.lock("/c").await).await;
    assert!(holds.iter().all(|hold| matches!(hold.state(), State::Ended(_))));
}

/// Otherwise no more writes would be sent, and the session's nodes would remain until the process
/// exits.
#[tokio::test]
async fn a_sender_that_panics_ends_the_session() {
    let (_, chroot) = chroot("sender-panics").await;
    let peer = Peer::connect(&chroot.url(), "a").await;
    let hold = peer.lock("/a").await;
    let session = peer.session().unwrap();
    batch::spawn(&session, async { panic!("a library that panics") });
    assert_eq!(within(SOON, hold.ended()).await, LostReason::SessionExpired);
    drop(session);
    release(peer.lock("/a").await).await;
}

#[tokio::test]
async fn a_silent_server_costs_the_locks_before_the_session_can_be_given_away() {
    let server = Server::start().await.unwrap();
    let peer = Peer::connect(&server.url(), "a").await;
    let (first, second) = (peer.lock("/a").await, peer.lock_unfair("/p").await);
    let session = peer.session().unwrap();
    assert_eq!(session.timeout, SESSION);
    let paused = Instant::now();
    server.pause().unwrap();
    for hold in [&first, &second] {
        assert_eq!(within(SOON, hold.ended()).await, LostReason::Unconfirmed);
    }
    let took = paused.elapsed();
    assert!(took < SESSION * 3 / 4, "held for {took:?} without a confirmation");
    assert!(took > SESSION / 2, "given up after {took:?} already");
    assert!(!session.lease.is_connected());
    // Without a valid lease, no lock is granted even to a call that has a node.
    let own = OwnNode::new(session.clone(), made_up("/x"), Membership::nobodys());
    let (call, _answer) = peer.call(fair("/x", SOON));
    let (_, own) = call.claim(uuid::Uuid::nil()).grant(own).unwrap_err();
    own.node().mark_gone();
    let start = Instant::now();
    let error = peer.acquire(fair("/b", Duration::from_millis(300))).await.unwrap_err();
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
    assert!(start.elapsed() < Duration::from_millis(600));
    server.resume().unwrap();
    // Whether or not the session survived, lost holds stay lost and their nodes are deleted.
    let third = peer.lock("/c").await;
    assert_eq!(first.state(), State::Ended(LostReason::Unconfirmed));
    release(first).await;
    release(second).await;
    let again = peer.lock("/a").await;
    assert!(third.is_held() && again.is_held());
    release(peer.lock_unfair("/p").await).await;
    until("the node of what timed out is gone", async || server.node("/b").await.unwrap().is_none()).await;
}

#[tokio::test]
async fn a_short_silence_costs_nothing() {
    let server = Server::start().await.unwrap();
    let peer = Peer::patient(&server.url(), "a").await;
    let hold = peer.lock("/a").await;
    let id = peer.session().unwrap().id();
    server.pause().unwrap();
    // Wait until the library drops the connection, which it does after two fifths of the session
    // timeout. That takes 24 s, and leaves about 20 s of the lease for the reconnect.
    let session = peer.session().unwrap();
    wait_until(PATIENT, "the disconnect", async || !session.lease.is_connected()).await.unwrap();
    assert!(hold.is_held() && hold.may_commit().is_err());
    // This call starts during the pause, and completes when the server resumes.
    let waiting = peer.start(fair("/b", PATIENT));
    server.resume().unwrap();
    let other = within(PATIENT, waiting).await.unwrap().unwrap();
    wait_until(PATIENT, "commits to be allowed", async || hold.may_commit().is_ok()).await.unwrap();
    assert!(hold.is_held());
    assert_eq!(peer.session().unwrap().id(), id);
    release(hold).await;
    release(other).await;
    // The pause must not have left a duplicate node.
    until("nothing is left", async || server.node("/b").await.unwrap().is_none()).await;
}

/// The leader's timeout starts when it receives the connect request, not when the client gets the
/// reply.
#[tokio::test]
async fn an_answer_to_a_connect_that_comes_late_does_not_make_the_session_last_longer() {
    let (server, chroot) = chroot("late").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let held = async |answer: Rule| {
        answer.fired().await.unwrap();
        let asked = Tick::now();
        // Stay just below the library's limit of two fifths of the session timeout.
        tokio::time::sleep(SESSION * 7 / 20).await;
        let came = Instant::now();
        answer.release();
        (asked, came)
    };
    let is_in_time = |session: &Session, (asked, came): (Tick, Instant)| {
        let until = session.lease.valid_until();
        // The lease may be longer if heartbeats have had time to reach the leader, or if the reply
        // came too late and a later attempt opened the session.
        let may_last_longer = came.elapsed() > SESSION / 4 || session.asked > asked;
        assert!(until <= asked + SESSION || may_last_longer, "{:?}", until.since(asked));
    };
    let url = chroot.via(proxy.addr()).url();
    let (peer, opened) = tokio::join!(Peer::connect(&url, "a"), held(proxy.hold_reply(Op::Connect, 1)));
    let session = peer.session().unwrap();
    is_in_time(&session, opened);
    let answer = proxy.hold_reply(Op::Connect, 1);
    proxy.cut();
    let back = held(answer).await;
    until("the session is confirmed", async || session.last_confirmed() > back.0).await;
    is_in_time(&session, back);
}

/// Otherwise a lock acquired right after the connect could be lost before the first heartbeats
/// count.
#[tokio::test]
async fn a_server_that_was_long_in_coming_gives_a_session_that_lasts() {
    let (server, chroot) = chroot("coming").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    proxy.refuse();
    let url = chroot.via(proxy.addr()).url();
    let (peer, came) = tokio::join!(Peer::connect(&url, "a"), async {
        tokio::time::sleep(SESSION * 3 / 4).await;
        let came = Tick::now();
        proxy.heal().unwrap();
        came
    });
    assert!(peer.session().unwrap().lease.valid_until() > came + SESSION / 2);
}

#[tokio::test]
async fn a_lock_that_is_granted_after_a_connect_past_silent_servers_is_kept() {
    let (server, chroot) = chroot("silent").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    proxy.black_hole(Direction::Both);
    // The library treats these as three servers, and gives each two fifths of the session timeout.
    let addr = proxy.addr();
    let url = chroot.via(format!("{addr},{addr},{addr}")).url();
    let (peer, ()) = tokio::join!(Peer::connect(&url, "a"), async {
        until("the last one is tried", async || proxy.connections() >= 3).await;
        proxy.heal().unwrap();
    });
    is_given_what_lasts(&peer, "/a").await;
}

#[tokio::test]
async fn a_lock_that_is_granted_after_an_outage_is_kept() {
    let (server, chroot) = chroot("outage").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::connect(&chroot.via(proxy.addr()).url(), "a").await;
    let hold = peer.lock("/a").await;
    proxy.refuse();
    proxy.cut();
    // The lease expires first. The server keeps the session a little longer.
    within(SOON, hold.ended()).await;
    proxy.heal().unwrap();
    is_given_what_lasts(&peer, "/b").await;
}

/// Write capacity is scarce, so an idle session must not write. A session with locks must, to renew
/// its lease.
#[tokio::test]
async fn only_who_holds_or_waits_has_the_servers_write() {
    let server = Server::start().await.unwrap();
    let config = Config { session_timeout: SESSION / 2, ..config(&server.url(), "a") };
    let peer = Peer::with(config).await.unwrap();
    let session = peer.session().unwrap();
    let last_write = async || {
        let answer = server.word("srvr").await.unwrap();
        answer.lines().find(|line| line.starts_with("Zxid")).unwrap().to_owned()
    };
    let opened = last_write().await;
    until("no write counts any more", async || {
        session.lease.verdict(Tick::now()) == Some(LostReason::Unconfirmed)
    })
    .await;
    assert_eq!(last_write().await, opened);
    for hold in [peer.lock("/a").await, peer.lock_unfair("/p").await] {
        let granted = Tick::now();
        until("it is written for", async || session.unwritten_for() < granted.elapsed() / 2).await;
        assert!(hold.is_held());
        release(hold).await;
    }
}

/// The client's requests still arrive, and each one would extend the session on the server.
#[tokio::test]
async fn who_gets_no_answers_stops_asking_when_it_has_given_up_its_locks() {
    let server = Server::start().await.unwrap();
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::connect(&format!("zk://{}", proxy.addr()), "a").await;
    let hold = peer.lock("/a").await;
    let id = format!("0x{:x}", peer.session().unwrap().id());
    // Returns the session's expiry time as the server reports it, or `None` once the session has
    // expired.
    let ends = async || {
        let dump = server.word("dump").await.unwrap();
        let mut bucket = None;
        for line in dump.lines() {
            if line.contains("expire at") {
                bucket = line.split_once("expire at").map(|(_, time)| time.to_owned());
            } else if line.trim() == id {
                return bucket;
            }
        }
        None
    };
    proxy.black_hole(Direction::ToClient);
    within(SOON, hold.ended()).await;
    let mut seen = vec![ends().await];
    until("the server ends it", async || {
        let now = ends().await;
        if !seen.contains(&now) {
            seen.push(now.clone());
        }
        now.is_none()
    })
    .await;
    // Allow for one extension by a request that was already in flight.
    assert!(seen.len() <= 3, "kept alive: {seen:?}");
}

/// Measures the bound on the server's clock. A second session goes silent after the holder has
/// given up, so it expires one timeout later, rounded up to a tick. The holder's session must not
/// outlast it.
#[tokio::test]
async fn g08_a_one_way_link_keeps_a_lock_no_longer_than_a_timeout_and_a_tick() {
    let server = Server::start().await.unwrap();
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let silenced = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::connect(&format!("zk://{}", proxy.addr()), "a").await;
    let (hold, session) = (peer.lock("/a").await, peer.session().unwrap());
    proxy.black_hole(Direction::ToClient);
    within(SOON, session.ended()).await;
    assert!(!hold.is_held());

    let connector = zk::Client::connector().with_session_timeout(session.timeout);
    let yardstick = connector.connect(&silenced.addr().to_string()).await.unwrap();
    assert_eq!(yardstick.session_timeout(), session.timeout);
    silenced.black_hole(Direction::Both);
    until("the server ends the holder's session", async || {
        let dump = server.word("dump").await.unwrap();
        let Some(ends) = tick_of_end(&dump, session.id()) else { return true };
        let bound = tick_of_end(&dump, yardstick.session_id().0);
        assert!(bound.is_some_and(|bound| ends <= bound), "{:#x} is kept alive: {dump}", session.id());
        false
    })
    .await;
    until("the lock is free", async || server.children("/a").await.unwrap().is_empty()).await;
    release(Peer::connect(&server.url(), "b").await.lock("/a").await).await;
}

/// Returns the index of the tick in `dump` at which the session expires, or `None` if it already
/// has.
fn tick_of_end(dump: &str, session: i64) -> Option<usize> {
    let id = format!("{session:#x}");
    dump.split("expire at").position(|tick| tick.lines().any(|line| line.trim() == id))
}

/// Its node would be first in the queue and would block other processes, although it cannot be
/// granted the lock.
#[tokio::test]
async fn who_cannot_have_the_lock_yet_does_not_queue_for_it() {
    let (server, chroot) = chroot("unready").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::connect(&chroot.via(proxy.addr()).url(), "a").await;
    let other = Peer::connect(&chroot.url(), "b").await;
    let session = peer.session().unwrap();
    proxy.refuse();
    proxy.cut();
    until("it is not confirmed any more", async || session.lease.verdict(Tick::now()).is_some()).await;
    proxy.heal().unwrap();
    // Delay the heartbeat that would prove the new connection.
    let (heartbeat, creates) = (proxy.hold_reply(Op::Check, 1), proxy.count(Op::Multi));
    heartbeat.fired().await.unwrap();
    let error = peer.acquire(fair("/b", Duration::ZERO)).await.unwrap_err();
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
    let waiting = peer.start(fair("/b", 3 * SOON));
    release(other.lock("/b").await).await;
    assert_eq!(creates.seen(), 0);
    heartbeat.release();
    release(within(2 * SOON, waiting).await.unwrap().unwrap()).await;
}

async fn is_given_what_lasts(peer: &Peer, path: &str) {
    let hold = peer.lock(path).await;
    let session = peer.session().unwrap();
    until("heartbeats count", async || session.lease.valid_until().remaining() > SESSION / 2).await;
    assert!(hold.is_held());
    release(hold).await;
}

#[tokio::test]
async fn a_dead_server_is_survived() {
    let server = Server::start().await.unwrap();
    let peer = Peer::connect(&server.url(), "a").await;
    let hold = peer.lock("/a").await;
    server.kill().unwrap();
    assert_eq!(within(SOON, hold.ended()).await, LostReason::Unconfirmed);
    let session = peer.session();
    let error = peer.acquire(fair("/b", Duration::from_millis(200))).await.unwrap_err();
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
    assert!(error.to_string().contains(server.connect_string()), "{error}");
    until("the session is given up", async || peer.session().is_none()).await;
    drop(session);
    let waiting = peer.start(fair("/a", 3 * SOON));
    server.restart().await.unwrap();
    // A restarted server gives every session a full timeout, so the old node remains for that long.
    let again = within(2 * SOON, waiting).await.unwrap().unwrap();
    assert!(again.token() > hold.token());
    release(again).await;
}

#[tokio::test]
async fn wiped_data_is_another_ensemble() {
    let server = Server::start().await.unwrap();
    let peer = Peer::connect(&format!("{}/x", server.url()), "a").await;
    let hold = peer.lock("/a").await;
    server.wipe().await.unwrap();
    within(2 * SOON, hold.ended()).await;
    let again = peer.acquire(fair("/a", 3 * SOON)).await.unwrap();
    assert_ne!(again.token().ensemble(), hold.token().ensemble());
    release(again).await;
}

#[tokio::test]
async fn a_deleted_chroot_is_made_again_for_the_same_ensemble() {
    let (server, chroot) = chroot("rmr").await;
    let url = format!("{}/x", chroot.url());
    let peer = Peer::connect(&url, "a").await;
    let hold = peer.lock("/a").await;
    let ensemble = hold.token().ensemble();
    release(hold).await;
    for node in server.children(&format!("{}/x", chroot.path())).await.unwrap() {
        server.delete_node(&format!("{}/x/{node}", chroot.path())).await.unwrap();
    }
    assert!(server.delete_node(&format!("{}/x", chroot.path())).await.unwrap());
    for hold in [peer.lock("/a/b/c").await, peer.lock_unfair("/p/q").await] {
        release(hold).await;
    }
    let other = Peer::connect(&url, "b").await;
    assert_eq!(other.lock("/a").await.token().ensemble(), ensemble);
}

#[tokio::test]
async fn a_deleted_node_ends_its_hold() {
    let (server, chroot) = chroot("gone").await;
    let peer = Peer::connect(&chroot.url(), "a").await;
    let (first, second) = (peer.lock("/a").await, peer.lock_unfair("/p").await);
    let directory = format!("{}/a", chroot.path());
    // Held nodes are watched only after one second.
    let session = peer.session().unwrap();
    until("both are watched", async || session.watched() == 2).await;
    for name in server.children(&directory).await.unwrap() {
        server.delete_node(&format!("{directory}/{name}")).await.unwrap();
    }
    server.delete_node(&format!("{}/p", chroot.path())).await.unwrap();
    for hold in [&first, &second] {
        assert_eq!(within(SOON, hold.ended()).await, LostReason::NodeGone);
    }
    // The next holder's node has the same path, and must survive the release of the lost hold.
    let other = Peer::connect(&chroot.url(), "b").await;
    let next = other.lock_unfair("/p").await;
    release(second).await;
    release(first).await;
    release(peer.lock("/x").await).await;
    assert!(server.node(&format!("{}/p", chroot.path())).await.unwrap().is_some());
    release(next).await;
}

/// Otherwise one manual delete would cause an endless chain of double holders, each deleting the
/// next one's node.
#[tokio::test]
async fn who_has_lost_its_node_unnoticed_spares_that_of_the_next_holder() {
    let (server, chroot) = chroot("chain").await;
    let [peer, other] = [Peer::connect(&chroot.url(), "a").await, Peer::connect(&chroot.url(), "b").await];
    let node = format!("{}/p", chroot.path());
    let (mut lost, mut next) = (peer.lock_unfair("/p").await, &other);
    // Repeat, to cover each version that the previous holder's node can have.
    for _ in 0..4 {
        let waiting = next.start(unfair("/p", SOON));
        wait_for_watch(server, next, &node).await;
        let before = server.node(&node).await.unwrap().unwrap();
        // The holder is not watching its node yet, so it does not notice this delete.
        server.delete_node(&node).await.unwrap();
        let hold = within(SOON, waiting).await.unwrap().unwrap();
        release(lost).await;
        let stands = server.node(&node).await.unwrap().expect("the next holder's node is there");
        assert_eq!(stands.ephemeral_owner, next.session().unwrap().id());
        assert_ne!(stands.version, before.version, "a delete could not tell them apart");
        (lost, next) = (hold, if std::ptr::eq(next, &raw const other) { &peer } else { &other });
    }
    release(lost).await;
    assert!(server.node(&node).await.unwrap().is_none());
}

/// The next holder never saw the old node, so the versions may be equal.
#[tokio::test]
async fn who_has_long_lost_its_node_unnoticed_spares_that_of_the_next_holder() {
    let (server, chroot) = chroot("long").await;
    let [peer, other] = [Peer::connect(&chroot.url(), "a").await, Peer::connect(&chroot.url(), "b").await];
    let node = format!("{}/p", chroot.path());
    let lost = peer.lock_unfair("/p").await;
    server.delete_node(&node).await.unwrap();
    let next = other.lock_unfair("/p").await;
    tokio::time::sleep(OLD).await;
    release(lost).await;
    let stands = server.node(&node).await.unwrap().expect("the next holder's node is there");
    assert_eq!(stands.ephemeral_owner, other.session().unwrap().id());
    release(next).await;
}

/// The node is too young to be checked before the delete, so only its version protects the other
/// client's node.
#[tokio::test]
async fn a_delete_spares_a_node_that_has_another_version() {
    let (server, chroot) = chroot("version").await;
    let peer = Peer::connect(&chroot.url(), "a").await;
    let session = peer.session().unwrap();
    let node = format!("{}/p", chroot.path());
    let other = zk::Client::connect(server.connect_string()).await.unwrap();
    let ephemeral = zk::CreateMode::Ephemeral.with_acls(zk::Acls::anyone_all());
    other.create(&node, b"", &ephemeral).await.unwrap();
    other.set_data(&node, b"", None).await.unwrap();
    drop(OwnNode::new(session.clone(), made_up("/p"), Membership::nobodys()));
    until("the janitor is done", async || session.janitor.deletes().pending == 0).await;
    assert!(server.node(&node).await.unwrap().is_some());
}

/// An operator's write changes the version of our own node.
#[tokio::test]
async fn a_plain_node_with_another_version_is_deleted_all_the_same() {
    let (server, chroot) = chroot("written").await;
    let peer = Peer::connect(&chroot.url(), "a").await;
    let node = format!("{}/p", chroot.path());
    let hold = peer.lock_unfair("/p").await;
    let operator = zk::Client::connect(server.connect_string()).await.unwrap();
    operator.set_data(&node, b"mine", None).await.unwrap();
    release(hold).await;
    assert!(server.node(&node).await.unwrap().is_none());
}

/// The waiter's node is deleted together with the holder's, before the waiter has started to watch
/// it.
#[tokio::test]
async fn who_has_lost_its_node_does_not_pass_the_lock_on() {
    let (server, chroot) = chroot("lostboth").await;
    let peer = Peer::connect(&chroot.url(), "a").await;
    let directory = format!("{}/a", chroot.path());
    let hold = peer.lock("/a").await;
    let session = peer.session().unwrap();
    until("it is watched", async || session.watched() == 1).await;
    let waiting = peer.start(fair("/a", SOON));
    wait_for_queue(server, &chroot, "/a", 2).await;
    for name in server.children(&directory).await.unwrap() {
        server.delete_node(&format!("{directory}/{name}")).await.unwrap();
    }
    assert_eq!(within(SOON, hold.ended()).await, LostReason::NodeGone);
    release(hold).await;
    let next = within(SOON, waiting).await.unwrap().unwrap();
    let names = server.children(&directory).await.unwrap();
    assert_eq!(names.len(), 1, "granted without a node");
    let node = server.node(&format!("{directory}/{}", names[0])).await.unwrap().unwrap();
    assert!(next.token().to_string().starts_with(&format!("{:016x}", node.czxid)));
    release(next).await;
}

/// The lost holder's body may take long to stop, and must not block waiters in the recreated
/// directory.
#[tokio::test]
async fn who_has_lost_its_node_keeps_nobody_waiting_in_a_directory_made_anew() {
    let (server, chroot) = chroot("lostdir").await;
    let [peer, other] = [Peer::connect(&chroot.url(), "a").await, Peer::connect(&chroot.url(), "b").await];
    let directory = format!("{}/a", chroot.path());
    let lost = peer.lock("/a").await;
    let session = peer.session().unwrap();
    until("it is watched", async || session.watched() == 1).await;
    for name in server.children(&directory).await.unwrap() {
        server.delete_node(&format!("{directory}/{name}")).await.unwrap();
    }
    server.delete_node(&directory).await.unwrap();
    assert_eq!(within(SOON, lost.ended()).await, LostReason::NodeGone);
    let theirs = other.lock("/a").await;
    let waiting = peer.start(fair("/a", SOON));
    wait_for_queue(server, &chroot, "/a", 2).await;
    release(theirs).await;
    let next = within(SOON, waiting).await.unwrap().unwrap();
    assert!(next.is_held() && !lost.is_held());
    release(lost).await;
    assert!(next.is_held());
    release(next).await;
}

#[tokio::test]
async fn waiters_survive_what_an_operator_deletes() {
    let (server, chroot) = chroot("rmnode").await;
    let peer = Peer::connect(&chroot.url(), "a").await;
    let other = Peer::connect(&chroot.url(), "b").await;
    let directory = format!("{}/a", chroot.path());
    let hold = peer.lock("/a").await;
    let holder = server.children(&directory).await.unwrap().remove(0);
    let waiting = other.start(fair("/a", SOON));
    wait_for_queue(server, &chroot, "/a", 2).await;
    // First delete the waiter's own node.
    let names = server.children(&directory).await.unwrap();
    let own = names.iter().find(|name| **name != holder).unwrap();
    server.delete_node(&format!("{directory}/{own}")).await.unwrap();
    until("it stands in the queue again", async || {
        let names = server.children(&directory).await.unwrap();
        names.len() == 2 && !names.contains(own)
    })
    .await;
    // Then delete all nodes and the directory. Do it atomically, because the waiter keeps queueing
    // again.
    let operator = zk::Client::connect(server.connect_string()).await.unwrap();
    until("all of it is gone", async || {
        let names = server.children(&directory).await.unwrap();
        let mut all = operator.new_multi_writer();
        for name in names {
            all.add_delete(&format!("{directory}/{name}"), None).unwrap();
        }
        all.add_delete(&directory, None).unwrap();
        all.commit().await.is_ok()
    })
    .await;
    let next = within(SOON, waiting).await.unwrap().unwrap();
    assert_eq!(within(SOON, hold.ended()).await, LostReason::NodeGone);
    assert!(next.is_held());
    release(hold).await;
    release(next).await;
}

#[tokio::test]
async fn sessions_are_closed_with_their_peers() {
    let server = Server::start().await.unwrap();
    for round in 0..10 {
        let peer = Peer::connect(&server.url(), "a").await;
        let (hold, other) = (peer.lock("/a").await, peer.lock_unfair("/p").await);
        if round % 2 == 0 {
            within(Duration::from_secs(1), peer.close()).await;
        }
        drop(peer);
        drop((hold, other));
    }
    until("no node and no session is left", async || {
        server.node("/p").await.unwrap().is_none()
            && server.children("/a").await.unwrap().is_empty()
            && server.metric("zk_num_alive_connections").await.unwrap() <= 1
    })
    .await;
}

#[tokio::test]
async fn many_take_turns_and_some_give_up() {
    use std::sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    };
    let (server, chroot) = chroot("many").await;
    for is_fair in [true, false] {
        let path = if is_fair { "/fair" } else { "/plain" };
        let peers = [Peer::connect(&chroot.url(), "a").await, Peer::connect(&chroot.url(), "b").await];
        let inside = Arc::new(AtomicU32::new(0));
        let mut tasks = tokio::task::JoinSet::new();
        for i in 0..16_u64 {
            let inside = inside.clone();
            let asked: Vec<_> = (0..30)
                .map(|_| peers[usize::from(i % 2 == 0)].acquire(request(path, is_fair, 6 * SOON)))
                .collect();
            tasks.spawn(async move {
                let mut done = 0;
                for (k, asked) in asked.into_iter().enumerate() {
                    // Every third call gives up after 0 to 7 ms.
                    let patience = Duration::from_micros((i * 997 + k as u64 * 331) % 7_000);
                    let hold = if k % 3 == 2 {
                        match tokio::time::timeout(patience, asked).await {
                            Ok(hold) => hold.unwrap(),
                            Err(_) => continue,
                        }
                    } else {
                        asked.await.unwrap()
                    };
                    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two holders");
                    tokio::task::yield_now().await;
                    assert!(hold.is_held());
                    inside.fetch_sub(1, Ordering::SeqCst);
                    hold.release();
                    done += 1;
                }
                done
            });
        }
        let mut done = 0;
        while let Some(task) = within(6 * SOON, tasks.join_next()).await {
            done += task.unwrap();
        }
        assert!(done >= 16 * 20);
        until("nobody is left in the queue", async || {
            count(server, &chroot, "/fair").await == 0
                && server.node(&format!("{}/plain", chroot.path())).await.unwrap().is_none()
        })
        .await;
        for peer in peers {
            let session = peer.session().unwrap();
            until("the janitor is done", async || session.janitor.deletes().pending == 0).await;
            assert_eq!(session.janitor.deletes().refused, 0);
        }
    }
}

/// A call that gets no reply for more than a second must fail with `Unavailable`, not `Busy`.
#[tokio::test]
async fn a_server_that_does_not_answer_is_not_somebody_else() {
    let server = Server::start().await.unwrap();
    // With this long timeout, the connection still counts as up when the wait ends.
    let config = Config { session_timeout: 10 * SESSION, ..config(&server.url(), "a") };
    let peer = Peer::with(config).await.unwrap();
    release(peer.lock("/fair").await).await;
    release(peer.lock_unfair("/plain").await).await;
    server.pause().unwrap();
    let wait = Duration::from_secs(2);
    let (fair, unfair) = tokio::join!(
        within(SOON, peer.acquire(fair("/fair", wait))),
        within(SOON, peer.acquire(unfair("/plain", wait)))
    );
    assert!(peer.session().unwrap().lease.is_connected());
    for error in [fair.unwrap_err(), unfair.unwrap_err()] {
        assert!(matches!(error, Error::Unavailable { .. }), "{error}");
    }
    server.resume().unwrap();
}
