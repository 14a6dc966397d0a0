//! Tests of how long a lease lasts during slow connects and outages.

use std::time::{Duration, Instant};

use zklock_testkit::{Direction, Op, Proxy, Rule, ZooKeeper as Server, wait_until};
use zookeeper_client as zk;

use super::support::{
    PATIENT, Peer, SESSION, SOON, chroot, config, count, fair, fake_node, release, until, within,
};
use crate::{
    background::clock::Tick,
    error::{Error, LostReason},
    hold::State,
    store::zookeeper::{
        config::Config,
        nodes::own::{Membership, OwnNode},
        session::Session,
    },
};

#[tokio::test]
async fn holds_end_before_a_silent_server_can_expire_the_session() {
    let server = Server::start().await.unwrap();
    let peer = Peer::expiring(&server.url(), "a").await;
    let (first, second) = (peer.lock("/a").await, peer.lock_unfair("/p").await);
    let session = peer.session().unwrap();
    assert_eq!(session.timeout, SESSION);
    server.pause().unwrap();
    let paused = Tick::now();
    for hold in [&first, &second] {
        assert_eq!(within(SOON, hold.ended()).await, LostReason::Unconfirmed);
    }
    // Compare the lease itself, because this task may learn of its end much later.
    let end = session.lease.valid_until();
    assert!(end < paused + SESSION * 3 / 4, "valid for {:?} without a confirmation", end.since(paused));
    assert!(Tick::now() >= end, "the holds ended before their lease");
    assert!(!session.lease.is_connected());
    // Without a valid lease, no lock is granted even to a call that has a node.
    let own = OwnNode::new(session.clone(), fake_node("/x"), Membership::unqueued());
    let (call, _answer) = peer.call(fair("/x", SOON));
    let (_, own) = call.claim(uuid::Uuid::nil()).grant(own).unwrap_err();
    own.node().mark_gone();
    let error = within(SOON, peer.acquire(fair("/b", Duration::from_millis(300)))).await.unwrap_err();
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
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
async fn a_short_outage_keeps_the_session_and_its_locks() {
    let server = Server::start().await.unwrap();
    let config = Config { session_timeout: PATIENT * 2 / 3, ..config(&server.url(), "a") };
    let peer = Peer::with(config).await.unwrap();
    let hold = peer.lock("/a").await;
    let id = peer.session().unwrap().id();
    server.pause().unwrap();
    // Wait until the library drops the connection, which it does after two fifths of the session
    // timeout. That takes 16 s, and leaves about 13 s of the lease for the reconnect.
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
async fn a_late_connect_reply_does_not_extend_the_lease() {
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
    let (peer, opened) = tokio::join!(Peer::expiring(&url, "a"), held(proxy.hold_reply(Op::Connect, 1)));
    let session = peer.session().unwrap();
    is_in_time(&session, opened);
    let answer = proxy.hold_reply(Op::Connect, 1);
    proxy.cut();
    let back = held(answer).await;
    until("the session is confirmed", async || session.last_confirmed() > back.0).await;
    is_in_time(&session, back);
}

/// The server may have received a heartbeat as soon as it was sent.
#[tokio::test]
async fn g01_a_heartbeat_counts_from_its_request_however_late_its_reply_is() {
    const DELAY: Duration = Duration::from_millis(300);

    let (server, chroot) = chroot("slow-replies").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::connect(&chroot.via(proxy.addr()).url(), "a").await;
    let _hold = peer.lock("/a").await;
    let session = peer.session().unwrap();
    let longest = session.timeout * 3 / 4;

    proxy.delay(DELAY, Direction::ToClient);
    let slowed = Tick::now();
    until("a slow heartbeat extends the lease", async || session.lease.valid_until() > slowed + longest)
        .await;
    assert!(session.lease.valid_until().remaining() + DELAY <= longest, "the lease counts from a reply");
    assert!(session.last_confirmed().elapsed() >= DELAY, "a heartbeat counts from its reply");

    // A reconnect has a heartbeat of its own.
    proxy.cut();
    let cut = Tick::now();
    until("the new connection is confirmed", async || session.last_confirmed() > cut).await;
    assert!(session.last_confirmed().elapsed() >= DELAY, "a reconnect counts from its reply");
}

/// Otherwise a lock acquired right after the connect could be lost before the first heartbeats
/// count.
#[tokio::test]
async fn a_slow_connect_still_gives_a_usable_lease() {
    let (server, chroot) = chroot("coming").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    proxy.refuse();
    let url = chroot.via(proxy.addr()).url();
    let (peer, came) = tokio::join!(Peer::expiring(&url, "a"), async {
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
    let (peer, ()) = tokio::join!(Peer::expiring(&url, "a"), async {
        until("the last one is tried", async || proxy.connections() >= 3).await;
        proxy.heal().unwrap();
    });
    assert_a_new_lock_is_kept(&peer, "/a").await;
}

#[tokio::test]
async fn a_lock_that_is_granted_after_an_outage_is_kept() {
    let (server, chroot) = chroot("outage").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::expiring(&chroot.via(proxy.addr()).url(), "a").await;
    let hold = peer.lock("/a").await;
    proxy.refuse();
    proxy.cut();
    // The lease expires first. The server keeps the session a little longer.
    within(SOON, hold.ended()).await;
    proxy.heal().unwrap();
    assert_a_new_lock_is_kept(&peer, "/b").await;
}

/// Write capacity is scarce, so an idle session must not write. A session with locks must, to renew
/// its lease.
#[tokio::test]
async fn only_a_session_with_locks_sends_write_heartbeats() {
    let server = Server::start().await.unwrap();
    let peer = Peer::expiring(&server.url(), "a").await;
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
        until("a write heartbeat is sent", async || session.unwritten_for() < granted.elapsed() / 2).await;
        assert!(hold.is_held());
        release(hold).await;
    }
}

/// The client's requests still arrive, and each one would extend the session on the server.
#[tokio::test]
async fn a_client_without_replies_stops_extending_its_session() {
    let (server, chroot) = chroot("no-replies").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::expiring(&chroot.via(proxy.addr()).url(), "a").await;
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
async fn g08_a_one_way_connection_keeps_a_lock_for_at_most_a_timeout_and_a_tick() {
    let (server, chroot) = chroot("one-way").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let silenced = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::expiring(&chroot.via(proxy.addr()).url(), "a").await;
    let (hold, session) = (peer.lock("/a").await, peer.session().unwrap());
    proxy.black_hole(Direction::ToClient);
    within(SOON, session.ended()).await;
    assert!(!hold.is_held());

    let connector = zk::Client::connector().with_session_timeout(session.timeout);
    let reference = connector.connect(&silenced.addr().to_string()).await.unwrap();
    assert_eq!(reference.session_timeout(), session.timeout);
    silenced.black_hole(Direction::Both);
    until("the server ends the holder's session", async || {
        let dump = server.word("dump").await.unwrap();
        let Some(ends) = tick_of_end(&dump, session.id()) else { return true };
        let bound = tick_of_end(&dump, reference.session_id().0);
        assert!(bound.is_some_and(|bound| ends <= bound), "{:#x} is kept alive: {dump}", session.id());
        false
    })
    .await;
    until("the lock is free", async || count(server, &chroot, "/a").await == 0).await;
    release(Peer::connect(&chroot.url(), "b").await.lock("/a").await).await;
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
async fn a_call_does_not_queue_until_the_lease_is_confirmed() {
    let (server, chroot) = chroot("unready").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let config = Config { session_timeout: 3 * SESSION, ..config(&chroot.via(proxy.addr()).url(), "a") };
    let peer = Peer::with(config).await.unwrap();
    let other = Peer::connect(&chroot.url(), "b").await;
    let session = peer.session().unwrap();
    // The client's attempts to reconnect still reach the server, so the session outlives the lease.
    proxy.black_hole(Direction::ToClient);
    proxy.cut();
    until("the lease has ended", async || session.lease.verdict(Tick::now()).is_some()).await;
    // Delay the heartbeat that would prove the new connection.
    let (heartbeat, creates) = (proxy.hold_reply(Op::Check, 1), proxy.count(Op::Multi));
    proxy.let_through();
    heartbeat.fired().await.unwrap();
    let error = peer.acquire(fair("/b", Duration::ZERO)).await.unwrap_err();
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
    let waiting = peer.start(fair("/b", 3 * SOON));
    release(other.lock("/b").await).await;
    assert_eq!(creates.seen(), 0);
    heartbeat.release();
    release(within(2 * SOON, waiting).await.unwrap().unwrap()).await;
}

async fn assert_a_new_lock_is_kept(peer: &Peer, path: &str) {
    let hold = peer.lock(path).await;
    let session = peer.session().unwrap();
    until("heartbeats count", async || session.lease.valid_until().remaining() > SESSION / 2).await;
    assert!(hold.is_held());
    release(hold).await;
}
