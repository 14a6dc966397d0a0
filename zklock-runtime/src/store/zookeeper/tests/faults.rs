//! Tests with network faults, down to the loss of a single reply.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::{Mutex, watch},
};
use zklock_testkit::{Chroot, Direction, Op, Proxy, Request as Any, Rule, ZooKeeper as Server};
use zookeeper_client as zk;

use super::support::{
    Peer, SESSION, SOON, chroot, count, fair, release, request, unfair, until, wait_for_queue,
    wait_for_watch, within,
};
use crate::{
    error::{Error, LostReason},
    hold::{Hold, State},
    store::zookeeper::{
        mutex::unfair::time_slice::Limit,
        session::{Session, ensemble},
    },
    token::FencingToken,
};

/// One peer that connects through a fault proxy, and another that connects directly.
struct Scene {
    server: &'static Server,
    chroot: Chroot,
    proxy: Proxy,
    peer: Peer,
    other: Peer,
}

impl Scene {
    async fn new(name: &str) -> Self {
        Self::with(name, Limit::default()).await
    }

    async fn with(name: &str, share: Limit) -> Self {
        let (server, chroot) = chroot(name).await;
        let proxy = Proxy::start(server.connect_string()).await.unwrap();
        let peer = Peer::sharing(&chroot.via(proxy.addr()).url(), "peer", share).await;
        let other = Peer::sharing(&chroot.url(), "other", share).await;
        Self { server, chroot, proxy, peer, other }
    }

    async fn count(&self, path: &str) -> usize {
        count(self.server, &self.chroot, path).await
    }

    async fn exists(&self, path: &str) -> bool {
        self.server.node(&format!("{}{path}", self.chroot.path())).await.unwrap().is_some()
    }

    /// Asserts that `path` has exactly one contender, which matches the hold's token and the peer's
    /// session.
    async fn assert_one_node(&self, path: &str, hold: &Hold) {
        let path = format!("{}{path}", self.chroot.path());
        let mut names = self.server.children(&path).await.unwrap();
        assert_eq!(names.len(), 1, "{names:?}");
        let node = self.server.node(&format!("{path}/{}", names.remove(0))).await.unwrap().unwrap();
        assert!(hold.token().to_string().starts_with(&format!("{:016x}", node.czxid)));
        assert_eq!(node.ephemeral_owner, self.peer.session().unwrap().id());
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The server executes the request, but its reply is lost.
    LostReply,
    /// The request never reaches the server.
    LostRequest,
}

const FAULTS: [Fault; 2] = [Fault::LostReply, Fault::LostRequest];

impl Fault {
    fn strike(self, proxy: &Proxy, request: impl Into<Any>, nth: u64) -> Rule {
        match self {
            Self::LostReply => proxy.swallow_reply(request, nth),
            Self::LostRequest => proxy.drop_request(request, nth),
        }
    }
}

#[tokio::test]
async fn a_lost_create_makes_one_node_and_no_other() {
    let scene = Scene::new("lostcreate").await;
    for (i, fault) in FAULTS.into_iter().enumerate() {
        let path = format!("/{i}/a");
        // Lose a create for a fair lock whose directory and parents do not exist yet.
        let rule = fault.strike(&scene.proxy, Op::Multi, 2);
        let hold = scene.peer.lock(&path).await;
        assert!(rule.has_fired());
        scene.assert_one_node(&path, &hold).await;
        release(hold).await;
        assert!(!scene.exists(&path).await, "the directory was made here and goes with its last contender");
        // Lose a create in an existing directory.
        let kept = scene.other.lock(&path).await;
        let waiting = scene.peer.start(fair(&path, SOON));
        wait_for_queue(scene.server, &scene.chroot, &path, 2).await;
        release(kept).await;
        release(waiting.await.unwrap().unwrap()).await;
        let rule = fault.strike(&scene.proxy, Op::Multi, 1);
        let hold = scene.peer.lock(&path).await;
        assert!(rule.has_fired());
        scene.assert_one_node(&path, &hold).await;
        release(hold).await;
        // Lose the create of an unfair lock.
        let path = format!("/{i}/p");
        let rule = fault.strike(&scene.proxy, Op::Multi, 1);
        let hold = scene.peer.lock_unfair(&path).await;
        assert!(rule.has_fired() && hold.is_held());
        release(hold).await;
        assert!(!scene.exists(&path).await);
    }
}

#[tokio::test]
async fn a_lost_create_of_a_plain_node_is_not_taken_for_the_holders() {
    let scene = Scene::new("mine").await;
    // The holder's node has the same session and path, but must not be taken for the result of the
    // lost create. Only a call with no wait time sends a create while its own session holds the
    // lock.
    let hold = scene.peer.lock_unfair("/p").await;
    let rule = scene.proxy.swallow_reply(Op::Multi, 1);
    let tried = scene.peer.start(unfair("/p", Duration::ZERO));
    rule.fired().await.unwrap();
    let refused = within(SOON, tried).await.unwrap().unwrap_err();
    assert!(matches!(refused, Error::Busy { .. } | Error::Unavailable { .. }), "{refused}");
    let session = scene.peer.session().unwrap();
    confirmed(&session).await;
    assert!(hold.is_held() && scene.exists("/p").await);
    let token = hold.token();
    release(hold).await;
    let next = scene.peer.lock_unfair("/p").await;
    assert!(next.token() > token);
    release(next).await;
}

#[tokio::test]
async fn a_lost_delete_is_seen_through() {
    let scene = Scene::new("lostdelete").await;
    for (i, fault) in FAULTS.into_iter().enumerate() {
        // Lose a delete that includes the directory.
        let path = format!("/{i}/a");
        let hold = scene.peer.lock(&path).await;
        let rule = fault.strike(&scene.proxy, Op::Multi, 1);
        release(hold).await;
        assert!(rule.has_fired());
        assert_eq!(scene.count(&path).await, 0);
        // Lose a delete of the node alone.
        let path = format!("/{i}/b");
        let hold = scene.peer.lock(&path).await;
        let next = scene.other.start(fair(&path, SOON));
        wait_for_queue(scene.server, &scene.chroot, &path, 2).await;
        // The first request includes the directory and fails, because it is not empty. Lose the
        // second request.
        let rule = fault.strike(&scene.proxy, Op::Multi, 2);
        release(hold).await;
        assert!(rule.has_fired());
        release(within(SOON, next).await.unwrap().unwrap()).await;
        assert_eq!(scene.count(&path).await, 0);
    }
    let session = scene.peer.session().unwrap();
    until("the janitor is done", async || session.janitor.deletes().pending == 0).await;
    assert!(session.janitor.deletes().retried >= 3);
}

#[tokio::test]
async fn a_lost_delete_of_a_plain_node_spares_the_next_holders() {
    let scene = Scene::new("spare").await;
    for fault in FAULTS {
        let hold = scene.peer.lock_unfair("/p").await;
        let next = scene.other.start(unfair("/p", SOON));
        let others = scene.other.session().unwrap();
        confirmed(&others).await;
        assert!(!next.is_finished());
        let rule = fault.strike(&scene.proxy, Op::Multi, 1);
        // This returns once the janitor has checked the node again.
        release(hold).await;
        assert!(rule.has_fired());
        let next = within(SOON, next).await.unwrap().unwrap();
        let session = scene.peer.session().unwrap();
        until("the janitor is done", async || session.janitor.deletes().pending == 0).await;
        let node = scene.server.node(&format!("{}/p", scene.chroot.path())).await.unwrap().unwrap();
        assert_eq!(node.ephemeral_owner, others.id());
        assert!(next.is_held());
        release(next).await;
    }
}

#[tokio::test]
async fn who_tries_once_does_not_take_our_own_last_node_for_a_holders() {
    let scene = Scene::new("own-last").await;
    let hold = scene.peer.lock_unfair("/p").await;
    let rule = scene.proxy.drop_request(Op::Multi, 1);
    hold.release();
    within(SOON, rule.fired()).await.unwrap();
    // The janitor retries the delete shortly, and this call must wait for that instead of failing.
    release(scene.peer.start(unfair("/p", Duration::ZERO)).await.unwrap().unwrap()).await;
}

/// Loses each of the first ten requests in turn, whatever its type.
#[tokio::test]
async fn whatever_is_lost_one_holds_at_a_time_and_nothing_is_left() {
    // With this limit, an unfair lock node is handed over once and then recreated.
    let scene = Scene::with("any", Limit { most: 2, ..Limit::default() }).await;
    for fault in FAULTS {
        for nth in 1..=10 {
            for is_fair in [true, false] {
                let path = format!("/{fault:?}/{nth}/{is_fair}");
                let _rule = fault.strike(&scene.proxy, Any::Any, nth);
                let last = Arc::new(Mutex::new(None));
                let (peer, other) = (&scene.peer, &scene.other);
                let tasks: Vec<_> = [peer, other, peer, other, peer, other]
                    .map(|peer| hold_once(peer.start(request(&path, is_fair, SOON)), last.clone()))
                    .map(tokio::spawn)
                    .into();
                for task in tasks {
                    within(SOON, task).await.unwrap();
                }
                until(&format!("nothing is left of {path}"), async || {
                    if is_fair { scene.count(&path).await == 0 } else { !scene.exists(&path).await }
                })
                .await;
            }
        }
    }
}

/// Holds the lock once, and asserts that the hold is exclusive and has a higher token than the
/// last.
async fn hold_once(
    waiting: tokio::task::JoinHandle<Result<Arc<Hold>, Error>>,
    last: Arc<Mutex<Option<FencingToken>>>,
) {
    let hold = waiting.await.unwrap().unwrap();
    let mut last = last.try_lock().expect("two holders");
    assert!(*last < Some(hold.token()));
    tokio::task::yield_now().await;
    *last = Some(hold.token());
    assert!(hold.is_held());
    drop(last);
    release(hold).await;
}

#[tokio::test]
async fn who_is_gone_when_the_answer_comes_leaves_nothing() {
    let scene = Scene::new("gone").await;
    for is_fair in [true, false] {
        // Take another lock first, so that the parent directory exists.
        release(scene.peer.lock("/b/other").await).await;
        let rule = scene.proxy.hold_reply(Op::Multi, 1);
        let waiting = scene.peer.start(request("/a", is_fair, SOON));
        rule.fired().await.unwrap();
        until("the node is there", async || scene.exists("/a").await).await;
        waiting.abort();
        assert!(waiting.await.is_err());
        rule.release();
        until("the node that was answered late is gone", async || !scene.exists("/a").await).await;
        // Repeat with a reply that never arrives.
        let rule = scene.proxy.hold_reply(Op::Multi, 1);
        let path = format!("/b/{is_fair}");
        let waiting = scene.peer.start(request(&path, is_fair, SOON));
        rule.fired().await.unwrap();
        waiting.abort();
        assert!(waiting.await.is_err());
        scene.proxy.cut();
        until("the node that was not answered is gone", async || {
            if is_fair { scene.count(&path).await == 0 } else { !scene.exists(&path).await }
        })
        .await;
        scene.proxy.heal().unwrap();
    }
}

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
    NoRoom,
    /// The node is watched.
    Watched,
    /// The node is watched, but the connection is lost before the delete.
    Reconnects,
}

/// The waiter's successor in another process sees the deletion and takes the lock, so the waiter
/// must not take it too.
#[tokio::test]
async fn a_waiter_whose_node_was_deleted_is_not_granted_when_its_turn_comes() {
    for known in [Known::New, Known::NoRoom, Known::Watched, Known::Reconnects] {
        let scene = Scene::new("overtaken").await;
        let directory = format!("{}/a", scene.chroot.path());
        let queue = async || scene.server.children(&directory).await.unwrap();
        let hold = scene.other.lock("/a").await;
        let holder = queue().await.remove(0);
        let session = scene.peer.session().unwrap();
        let take = || session.watch_budget.own.try_take(1);
        let _no_room: Vec<_> = std::iter::from_fn(take).take_while(|_| known == Known::NoRoom).collect();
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
            Known::New | Known::NoRoom | Known::Watched => scene.proxy.black_hole(Direction::ToClient),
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

/// The library cannot restore more than 128 KiB of watched paths after a reconnect. Some nodes
/// therefore go unwatched, and their waiters must still get their turns.
#[tokio::test]
async fn who_looks_after_many_long_paths_survives_a_reconnect() {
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
        let wait = Duration::from_mins(2);
        waiting.push(peer.start(fair(&path("fair"), wait)));
        waiting.push(peer.start(unfair(&path("plain"), wait)));
    }
    // Locks are watched after one second, until the watch budget runs out.
    let session = peer.session().unwrap();
    let is_full = || session.watch_budget.own.try_take(1_000).is_none();
    until("no more can be watched", async || session.watched() == EACH || is_full()).await;
    confirmed(&session).await;
    proxy.cut();
    until("disconnected", async || !session.lease.is_connected()).await;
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
    let _no_room: Vec<_> = std::iter::from_fn(|| session.watch_budget.own.try_take(1)).collect();
    let node = session.not_watched().pop().expect("there was room for all");
    server.delete_node(&format!("{}{}", chroot.path(), node.path())).await.unwrap();
    until("it is noticed", async || !holds.iter().all(|hold| hold.is_held())).await;
}

#[tokio::test]
async fn who_is_cut_off_lets_go_before_the_next_one_holds() {
    for direction in [Direction::ToServer, Direction::ToClient, Direction::Both] {
        let scene = Scene::new("cutoff").await;
        let holds = [scene.peer.lock("/a").await, scene.peer.lock_unfair("/p").await];
        let next = [scene.other.start(fair("/a", 3 * SOON)), scene.other.start(unfair("/p", 3 * SOON))];
        wait_for_queue(scene.server, &scene.chroot, "/a", 2).await;
        let start = Instant::now();
        scene.proxy.black_hole(direction);
        for hold in &holds {
            assert_eq!(within(SOON, hold.ended()).await, LostReason::Unconfirmed);
        }
        assert!(start.elapsed() < SESSION);
        assert!(next.iter().all(|next| !next.is_finished()), "two holders");
        for (hold, next) in holds.into_iter().zip(next) {
            let next = within(2 * SOON, next).await.unwrap().unwrap();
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
async fn a_directory_deleted_between_two_steps_is_made_again() {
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

#[tokio::test]
async fn another_session_behind_the_same_connection_ends_the_holds() {
    let (server, chroot) = chroot("swap").await;
    let swap = Swap::start(server.connect_string()).await;
    let peer = Peer::connect(&chroot.via(&swap.address).url(), "a").await;
    let session = peer.session().unwrap();
    let other = Peer::connect(&chroot.url(), "b").await;
    let held_by_other = other.lock("/c").await;
    let (first, second) = (peer.lock("/a").await, peer.lock_unfair("/p").await);
    let waiting = peer.start(fair("/c", 2 * SOON));
    wait_for_queue(server, &chroot, "/c", 2).await;
    let start = Instant::now();
    swap.cut.send_replace(());
    for hold in [&first, &second] {
        assert_eq!(within(SOON, hold.ended()).await, LostReason::SessionExpired);
    }
    assert!(start.elapsed() < SESSION / 2, "noticed only after {:?}", start.elapsed());
    let again = peer.lock("/b").await;
    assert!(!Arc::ptr_eq(&session, &peer.session().unwrap()));
    release(again).await;
    // The waiter must not be granted the lock on its node from the old session. It queues again
    // behind that node.
    wait_for_queue(server, &chroot, "/c", 3).await;
    release(held_by_other).await;
    let next = within(2 * SOON, waiting).await.unwrap().unwrap();
    let node = server.children(&format!("{}/c", chroot.path())).await.unwrap();
    assert_eq!(node.len(), 1, "granted while the node of the old session was there");
    release(next).await;
}

/// Nodes created in the new session before the proof must not count as evidence for the old
/// session.
#[tokio::test]
async fn what_another_session_has_made_does_not_prove_the_old_one() {
    let (server, chroot) = chroot("swapmade").await;
    let swap = Swap::start(server.connect_string()).await;
    let peer = Peer::connect(&chroot.via(&swap.address).url(), "a").await;
    let session = peer.session().unwrap();
    let hold = peer.lock("/a").await;
    swap.open.send_replace(false);
    swap.cut.send_replace(());
    until("disconnected", async || !session.lease.is_connected()).await;
    // These creates are the first requests on the next connection.
    let made: Vec<_> = (0..8).map(|i| peer.start(unfair(&format!("/b{i}"), 2 * SOON))).collect();
    tokio::task::yield_now().await;
    let asked = session.tasks.run(async {
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
    });
    asked.await.unwrap();
    swap.open.send_replace(true);
    assert_eq!(within(SOON, hold.ended()).await, LostReason::SessionExpired);
    for made in made {
        release(within(2 * SOON, made).await.unwrap().unwrap()).await;
    }
    let again = peer.lock("/a").await;
    assert!(!Arc::ptr_eq(&session, &peer.session().unwrap()));
    release(again).await;
}

#[tokio::test]
async fn a_node_of_a_session_that_was_changed_is_not_adopted() {
    for is_fair in [true, false] {
        let (server, chroot) = chroot("swapfind").await;
        let proxy = Proxy::start(server.connect_string()).await.unwrap();
        let swap = Swap::start(&proxy.addr().to_string()).await;
        let peer = Peer::connect(&chroot.via(&swap.address).url(), "a").await;
        let session = peer.session().unwrap();
        let rule = proxy.swallow_reply(Op::Multi, 1);
        let lock =
            async || within(2 * SOON, peer.start(request("/a", is_fair, 2 * SOON))).await.unwrap().unwrap();
        let mut hold = lock().await;
        assert!(rule.has_fired());
        let ended = tokio::time::timeout(SESSION / 2, hold.ended()).await;
        if let Ok(reason) = ended {
            // The node was found before the proof failed, so it was granted under the old session's
            // lease.
            assert_eq!(reason, LostReason::SessionExpired);
            release(hold).await;
            hold = lock().await;
        }
        let now = peer.session().unwrap();
        assert!(!Arc::ptr_eq(&session, &now), "held in the session that nobody beats for");
        let mut path = format!("{}/a", chroot.path());
        if is_fair {
            let names = server.children(&path).await.unwrap();
            assert_eq!(names.len(), 1, "{names:?}");
            path = format!("{path}/{}", names[0]);
        }
        assert_eq!(server.node(&path).await.unwrap().unwrap().ephemeral_owner, now.id());
        release(hold).await;
    }
}

/// If the session marker cannot be created, the owner of a held node identifies the session.
#[tokio::test]
async fn a_session_without_a_witness_is_known_by_its_nodes() {
    let server = Server::start().await.unwrap();
    let admin = zk::Client::connector().with_auth("digest", b"admin:secret");
    let admin = admin.connect(server.connect_string()).await.unwrap();
    let id = uuid::Uuid::new_v4().to_string();
    let acls = [
        zk::Acl::new(zk::Permission::READ, zk::AuthId::anyone()),
        zk::Acl::new(zk::Permission::ALL, zk::AuthId::authed()),
    ];
    let options = zk::CreateMode::Persistent.with_acls(zk::Acls::new(&acls));
    admin.create(ensemble::NODE, id.as_bytes(), &options).await.unwrap();
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let swap = Swap::start(server.connect_string()).await;
    let peer = Peer::connect(&format!("zk://{}", proxy.addr()), "a").await;
    let swapped = Peer::connect(&format!("zk://{}", swap.address), "b").await;
    let (hold, lost) = (peer.lock("/a").await, swapped.lock("/b").await);
    let session = peer.session().unwrap();
    proxy.cut();
    until("disconnected", async || !session.lease.is_connected()).await;
    until("proven", async || session.lease.is_connected()).await;
    assert!(hold.is_held() && Arc::ptr_eq(&session, &peer.session().unwrap()));
    swap.cut.send_replace(());
    assert_eq!(within(SOON, lost.ended()).await, LostReason::SessionExpired);
    release(hold).await;
    release(lost).await;
    assert!(admin.list_children(ensemble::NODE).await.unwrap().is_empty());
}

/// A proxy that turns every reconnect into a request for a new session.
struct Swap {
    address: String,
    cut: watch::Sender<()>,
    /// Whether new connections are forwarded.
    open: watch::Sender<bool>,
}

impl Swap {
    async fn start(server: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let cut = watch::Sender::new(());
        let open = watch::Sender::new(true);
        let (server, cuts, gate) = (server.to_owned(), cut.clone(), open.clone());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let mut cut = cuts.subscribe();
                let (server, mut gate) = (server.clone(), gate.subscribe());
                let passed = async move {
                    let _ = gate.wait_for(|open| *open).await;
                    pass(client, server).await;
                };
                tokio::spawn(async move {
                    tokio::select! { () = passed => {}, _ = cut.changed() => {} }
                });
            }
        });
        Self { address, cut, open }
    }
}

async fn pass(mut client: TcpStream, server: String) {
    let mut server = TcpStream::connect(server).await.unwrap();
    // A `ConnectRequest` has a length, a version, the last zxid, a timeout, a session id and a
    // password.
    let mut hello = [0; 4 + 4 + 8 + 4 + 8 + 4 + 16];
    if client.read_exact(&mut hello).await.is_err() {
        return;
    }
    hello[20..28].fill(0);
    hello[32..].fill(0);
    server.write_all(&hello).await.unwrap();
    let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
}

/// Waits for a new heartbeat to be answered, by which time all earlier requests have been answered
/// too.
async fn confirmed(session: &Arc<Session>) {
    let now = crate::background::clock::Tick::now();
    until("the session is confirmed", async || session.last_confirmed() > now).await;
}

/// The servers are healthy throughout. A request in flight at the deadline must not turn `Busy`
/// into `Unavailable`.
#[tokio::test]
async fn who_must_look_again_when_its_time_is_over_hears_that_the_lock_is_busy() {
    let (server, chroot) = chroot("lastlook").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let (first, second) = (Peer::connect(&chroot.url(), "a").await, Peer::connect(&chroot.url(), "b").await);
    let last = Peer::connect(&chroot.via(proxy.addr()).url(), "c").await;
    let hold = first.lock("/a").await;
    let between = second.start(fair("/a", SOON));
    wait_for_queue(server, &chroot, "/a", 2).await;
    let wait = Duration::from_secs(2);
    let waiting = last.start(fair("/a", wait));
    wait_for_queue(server, &chroot, "/a", 3).await;
    // Remove the predecessor late in the wait, so that the waiter must list the directory again.
    tokio::time::sleep(wait * 3 / 4).await;
    let look = proxy.hold_reply(Op::GetChildren, 1);
    between.abort();
    look.fired().await.unwrap();
    let error = within(SOON, waiting).await.unwrap().unwrap_err();
    assert!(matches!(error, Error::Busy { .. }), "{error}");
    look.release();
    release(hold).await;
}
