//! Tests of how an unfair lock is handed over within a process and between processes.

use std::{
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::Context,
    time::Duration,
};

use tokio::task::JoinHandle;
use uuid::Uuid;
use zklock_testkit::{Op, Proxy, ZooKeeper as Server};

use super::support::{
    Peer, SOON, chroot, made_up, panicking, release, unfair, until, wait_for_watch, within,
};
use crate::{
    error::{Error, LostReason},
    hold::{Hold, State},
    store::{
        Store,
        zookeeper::{
            mutex::unfair::{local_queue::Status, time_slice::Limit},
            nodes::own::{Membership, OwnNode},
        },
    },
    token::FencingToken,
};

const ENDLESS: Limit = Limit { longest: Duration::MAX, most: u32::MAX };

fn most(most: u32) -> Limit {
    Limit { most, ..ENDLESS }
}

/// Records each holder and its token, in order.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<(usize, FencingToken)>>>);

impl Log {
    /// Starts a task that holds the lock once, and waits until it is queued behind `before` others
    /// of its process.
    async fn queue_up(&self, peer: &Peer, name: usize, before: usize) -> JoinHandle<()> {
        let (asked, log) = (peer.acquire(unfair("/p", 3 * SOON)), self.clone());
        let task = tokio::spawn(async move { log.hold(name, &asked.await.unwrap()) });
        wait_for_waiters(peer, before + 1).await;
        task
    }

    fn hold(&self, name: usize, hold: &Arc<Hold>) {
        {
            let mut log = self.0.try_lock().expect("two holders");
            let last = log.last().map(|(_, token)| *token);
            assert!(last < Some(hold.token()), "{last:?} before {:?}", hold.token());
            log.push((name, hold.token()));
        }
        assert!(hold.is_held());
        hold.release();
    }

    fn names(&self) -> Vec<usize> {
        self.0.lock().unwrap().iter().map(|(name, _)| *name).collect()
    }

    /// Returns the number of consecutive holders of each node.
    fn shares(&self) -> Vec<usize> {
        let log = self.0.lock().unwrap();
        log.chunk_by(|(_, one), (_, next)| node(*one) == node(*next)).map(<[_]>::len).collect()
    }
}

/// Splits a token into the part that identifies the node and the handover count.
fn parts(token: FencingToken) -> (String, String) {
    let mut text = token.to_string();
    let handover = text.split_off(20);
    (text, handover)
}

fn node(token: FencingToken) -> String {
    parts(token).0
}

/// Waits until `count` calls of this peer are queued for "/p".
async fn wait_for_waiters(peer: &Peer, count: usize) {
    let session = peer.session().unwrap();
    until(&format!("{count} wait here"), async || session.local.queue(&"/p".into()).waiting() == count).await;
}

async fn nothing_is_left(server: &Server, node: &str, peers: &[&Peer]) {
    until("the node is gone", async || server.node(node).await.unwrap().is_none()).await;
    for peer in peers {
        let session = peer.session().unwrap();
        until("no queue is left, and no delete", async || {
            session.local.count() == 0 && session.janitor.deletes().pending == 0
        })
        .await;
    }
}

#[tokio::test]
async fn one_node_serves_all_who_wait_here_in_their_order() {
    let (server, chroot) = chroot("pass").await;
    let peer = Peer::sharing(&chroot.url(), "a", ENDLESS).await;
    let hold = peer.lock_unfair("/p").await;
    let (name, log) = (format!("{}/p", chroot.path()), Log::default());
    let czxid = server.node(&name).await.unwrap().unwrap().czxid;
    let mut tasks = Vec::new();
    for i in 0..20 {
        tasks.push(log.queue_up(&peer, i, i).await);
    }
    log.hold(100, &hold);
    within(SOON, hold.gone()).await;
    for task in tasks {
        within(SOON, task).await.unwrap();
    }
    assert_eq!(log.names()[1..], (0..20).collect::<Vec<_>>());
    for (i, (_, token)) in log.0.lock().unwrap().iter().enumerate() {
        assert_eq!(parts(*token), (format!("{czxid:016x}0000"), format!("{i:08x}")));
    }
    nothing_is_left(server, &name, &[&peer]).await;
}

#[tokio::test]
async fn many_holds_take_few_requests() {
    // Use a dedicated server, because the test counts requests.
    let server = Server::start().await.unwrap();
    let peer = Peer::sharing(&server.url(), "a", ENDLESS).await;
    let packets = async || server.metric("zk_packets_received").await.unwrap();
    // Heartbeats, pings and the metric query add noise, so take the minimum of several runs.
    let mut least = u64::MAX;
    for _ in 0..3 {
        let (hold, log) = (peer.lock_unfair("/p").await, Log::default());
        let mut tasks = Vec::new();
        for i in 0..50 {
            tasks.push(log.queue_up(&peer, i, i).await);
        }
        let before = packets().await;
        release(hold).await;
        for task in tasks {
            within(SOON, task).await.unwrap();
        }
        nothing_is_left(&server, "/p", &[&peer]).await;
        least = least.min(packets().await - before);
    }
    // At least the final delete is sent.
    assert!((1..=10).contains(&least), "{least} packets for fifty holds");
}

#[tokio::test]
async fn a_share_ends_by_count_and_by_time() {
    let (server, chroot) = chroot("share").await;
    let short = Limit { longest: Duration::ZERO, most: u32::MAX };
    for (share, shares) in [(most(4), vec![4, 4, 4, 1]), (short, vec![1; 13])] {
        let peer = Peer::sharing(&chroot.url(), "a", share).await;
        let (hold, log) = (peer.lock_unfair("/p").await, Log::default());
        let mut tasks = Vec::new();
        for i in 0..12 {
            tasks.push(log.queue_up(&peer, i, i).await);
        }
        log.hold(100, &hold);
        for task in tasks {
            within(SOON, task).await.unwrap();
        }
        assert_eq!(log.shares(), shares, "{share:?}");
        assert_eq!(log.names()[1..], (0..12).collect::<Vec<_>>());
        nothing_is_left(server, &format!("{}/p", chroot.path()), &[&peer]).await;
    }
}

/// After its time slice, a process waits one round trip, so that other processes can send their
/// creates first.
#[tokio::test]
async fn who_has_had_its_share_asks_after_those_who_wait() {
    let (server, chroot) = chroot("turn").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::sharing(&chroot.via(proxy.addr()).url(), "a", most(3)).await;
    let other = Peer::sharing(&chroot.url(), "b", most(3)).await;
    let (hold, log) = (peer.lock_unfair("/p").await, Log::default());
    let name = format!("{}/p", chroot.path());
    let mut tasks = Vec::new();
    for i in 0..5 {
        tasks.push(log.queue_up(&peer, i, i).await);
    }
    let waiting = other.start(unfair("/p", SOON));
    wait_for_watch(server, &other, &name).await;
    let (deleted, look) = (proxy.hold_reply(Op::Multi, 1), proxy.hold_request(Op::GetData, 1));
    log.hold(100, &hold);
    let theirs = within(SOON, waiting).await.unwrap().unwrap();
    // The peer must not ask for the lock until its delete has been answered.
    deleted.fired().await.unwrap();
    assert!(!look.has_fired());
    deleted.release();
    look.fired().await.unwrap();
    assert_eq!(log.names(), [100, 0, 1]);
    look.release();
    wait_for_waiters(&peer, 3).await;
    assert!(theirs.is_held());
    log.hold(200, &theirs);
    for task in tasks {
        within(SOON, task).await.unwrap();
    }
    assert_eq!(log.names(), [100, 0, 1, 200, 2, 3, 4]);
    nothing_is_left(server, &name, &[&peer, &other]).await;
}

/// A node that is deleted and recreated in one batch is never free, so both nodes count towards one
/// time slice.
#[tokio::test]
async fn nodes_that_follow_each_other_are_one_share() {
    let (server, chroot) = chroot("follow").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::sharing(&chroot.via(proxy.addr()).url(), "a", most(3)).await;
    let other = Peer::sharing(&chroot.url(), "b", most(3)).await;
    let (look, log) = (proxy.hold_request(Op::GetData, 1), Log::default());
    for _ in 0..3 {
        let hold = peer.lock_unfair("/p").await;
        log.hold(0, &hold);
        within(SOON, hold.gone()).await;
    }
    let fourth = peer.start(unfair("/p", SOON));
    look.fired().await.unwrap();
    let theirs = other.lock_unfair("/p").await;
    look.release();
    log.hold(1, &theirs);
    log.hold(0, &within(SOON, fourth).await.unwrap().unwrap());
    assert_eq!(log.shares(), [1; 5]);
    nothing_is_left(server, &format!("{}/p", chroot.path()), &[&peer, &other]).await;
}

#[tokio::test]
async fn whoever_waited_for_others_has_a_whole_share() {
    let (server, chroot) = chroot("whole").await;
    let [peer, other] =
        [Peer::sharing(&chroot.url(), "a", most(2)).await, Peer::sharing(&chroot.url(), "b", most(2)).await];
    let queue = peer.session().unwrap().local.queue(&"/p".into());
    let log = Log::default();
    let hold = peer.lock_unfair("/p").await;
    log.hold(0, &hold);
    within(SOON, hold.gone()).await;
    let theirs = other.lock_unfair("/p").await;
    let mut tasks = Vec::new();
    for i in 0..2 {
        tasks.push(log.queue_up(&peer, i, i).await);
    }
    let name = format!("{}/p", chroot.path());
    wait_for_watch(server, &peer, &name).await;
    log.hold(1, &theirs);
    for task in tasks {
        within(SOON, task).await.unwrap();
    }
    assert_eq!(log.shares(), [1, 1, 2]);
    drop(queue);
    nothing_is_left(server, &name, &[&peer, &other]).await;
}

#[tokio::test]
async fn when_the_one_who_asks_withdraws_the_next_one_asks() {
    let (server, chroot) = chroot("asker").await;
    let peer = Peer::sharing(&chroot.url(), "a", ENDLESS).await;
    let other = Peer::sharing(&chroot.url(), "b", ENDLESS).await;
    let (theirs, log) = (other.lock_unfair("/p").await, Log::default());
    let name = format!("{}/p", chroot.path());
    let first = log.queue_up(&peer, 0, 0).await;
    wait_for_watch(server, &peer, &name).await;
    let second = log.queue_up(&peer, 1, 1).await;
    first.abort();
    wait_for_waiters(&peer, 1).await;
    log.hold(2, &theirs);
    within(SOON, second).await.unwrap();
    assert_eq!(log.names(), [2, 1]);
    nothing_is_left(server, &name, &[&peer, &other]).await;
}

#[tokio::test]
async fn one_task_that_always_comes_back_does_not_keep_others_out() {
    let (server, chroot) = chroot("loop").await;
    let peer = Arc::new(Peer::sharing(&chroot.url(), "a", most(8)).await);
    let other = Peer::sharing(&chroot.url(), "b", most(8)).await;
    let (log, is_over, rounds) = (Log::default(), Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
    let task = tokio::spawn({
        let (peer, log, is_over, rounds) = (peer.clone(), log.clone(), is_over.clone(), rounds.clone());
        async move {
            while !is_over.load(Ordering::Relaxed) {
                log.hold(0, &peer.lock_unfair("/p").await);
                rounds.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    for _ in 0..5 {
        let before = rounds.load(Ordering::Relaxed);
        until("it goes round", async || rounds.load(Ordering::Relaxed) > before).await;
        log.hold(1, &within(SOON, other.lock_unfair("/p")).await);
    }
    is_over.store(true, Ordering::Relaxed);
    within(SOON, task).await.unwrap();
    nothing_is_left(server, &format!("{}/p", chroot.path()), &[&peer, &other]).await;
}

#[tokio::test]
async fn two_crowds_share() {
    const ENOUGH: usize = 200;
    let (server, chroot) = chroot("crowds").await;
    let peers = [
        Arc::new(Peer::sharing(&chroot.url(), "a", most(16)).await),
        Arc::new(Peer::sharing(&chroot.url(), "b", most(16)).await),
    ];
    let log = Log::default();
    let counts = || [0, 1].map(|name| log.names().iter().filter(|each| **each == name).count());
    let is_over = Arc::<AtomicBool>::default();
    let mut tasks = Vec::new();
    for i in 0..16 {
        let (peer, log, is_over) = (peers[i % 2].clone(), log.clone(), is_over.clone());
        tasks.push(tokio::spawn(async move {
            while !is_over.load(Ordering::Relaxed) {
                log.hold(i % 2, &peer.lock_unfair("/p").await);
            }
        }));
    }
    until("both had it often", async || counts().iter().all(|count| *count >= ENOUGH)).await;
    let counts = counts();
    is_over.store(true, Ordering::Relaxed);
    for task in tasks {
        within(SOON, task).await.unwrap();
    }
    assert!(counts.iter().all(|count| *count <= 10 * ENOUGH), "{counts:?}");
    nothing_is_left(server, &format!("{}/p", chroot.path()), &[&peers[0], &peers[1]]).await;
}

/// Cancelled calls must be skipped in a loop, because recursing through 20,000 of them would
/// overflow the stack.
#[tokio::test]
async fn callers_that_are_gone_are_passed_over() {
    let (server, chroot) = chroot("chain").await;
    let peer = Peer::sharing(&chroot.url(), "a", ENDLESS).await;
    let session = peer.session().unwrap();
    let queue = session.local.queue(&"/p".into());
    let claim = || {
        let (call, answer) = peer.call(unfair("/p", SOON));
        (call.claim(Uuid::new_v4()), answer)
    };
    let places: Vec<_> = (0..20_000).map(|_| queue.enter(claim().0)).collect();
    let (last, mut answer) = claim();
    let last = queue.enter(last);
    let own = OwnNode::new(session.clone(), made_up("/p"), Membership::unfair(queue.clone()));
    queue.receive(own, None);
    assert!(places.iter().all(|place| place.status(false) == Status::Granted));
    let hold = answer.try_recv().unwrap().unwrap();
    assert_eq!(parts(hold.token()).1, format!("{:08x}", 20_000));
    drop((places, last, queue));
    release(hold).await;
    nothing_is_left(server, &format!("{}/p", chroot.path()), &[&peer]).await;
}

#[tokio::test]
async fn who_withdrew_is_passed_over() {
    let (server, chroot) = chroot("withdraw").await;
    let peer = Peer::sharing(&chroot.url(), "a", ENDLESS).await;
    let (hold, log) = (peer.lock_unfair("/p").await, Log::default());
    let mut tasks = Vec::new();
    for i in 0..6 {
        tasks.push(log.queue_up(&peer, i, i).await);
    }
    for i in [0, 3, 5] {
        tasks[i].abort();
    }
    wait_for_waiters(&peer, 3).await;
    log.hold(100, &hold);
    for (i, task) in tasks.into_iter().enumerate() {
        assert_eq!(within(SOON, task).await.is_ok(), ![0, 3, 5].contains(&i));
    }
    assert_eq!((log.names(), log.shares()), (vec![100, 1, 2, 4], vec![4]));
    nothing_is_left(server, &format!("{}/p", chroot.path()), &[&peer]).await;
}

/// A single watch serves all successive holders of a node.
#[tokio::test]
async fn a_node_that_was_passed_on_and_is_deleted_ends_the_hold_of_whoever_has_it() {
    let (server, chroot) = chroot("rmpassed").await;
    let peer = Peer::sharing(&chroot.url(), "a", ENDLESS).await;
    let session = peer.session().unwrap();
    let name = format!("{}/p", chroot.path());
    let first = peer.lock_unfair("/p").await;
    until("it is watched", async || session.watched() == 1).await;
    let waiting = peer.start(unfair("/p", SOON));
    wait_for_waiters(&peer, 1).await;
    release(first).await;
    let second = within(SOON, waiting).await.unwrap().unwrap();
    assert_eq!((parts(second.token()).1, session.watched()), (format!("{:08x}", 1), 1));
    let waiting = peer.start(unfair("/p", SOON));
    wait_for_waiters(&peer, 1).await;
    assert!(server.delete_node(&name).await.unwrap());
    assert_eq!(within(SOON, second.ended()).await, LostReason::NodeGone);
    // The deleted node is not handed over. The next waiter creates a new one, which the lost hold's
    // release must not delete.
    let token = second.token();
    release(second).await;
    let third = within(SOON, waiting).await.unwrap().unwrap();
    assert!(third.token() > token && node(third.token()) != node(token));
    release(peer.lock_unfair("/other").await).await;
    assert!(third.is_held() && server.node(&name).await.unwrap().is_some());
    release(third).await;
    nothing_is_left(server, &name, &[&peer]).await;
}

/// No watch reports the deletion, but a successful create at the same path reveals it.
#[tokio::test]
async fn a_node_that_can_be_made_again_is_held_by_nobody() {
    let (server, chroot) = chroot("remade").await;
    let peer = Peer::sharing(&chroot.url(), "a", ENDLESS).await;
    let name = format!("{}/p", chroot.path());
    let lost = peer.lock_unfair("/p").await;
    assert!(server.delete_node(&name).await.unwrap());
    let hold = peer.acquire(unfair("/p", Duration::ZERO)).await.unwrap();
    assert_eq!(lost.state(), State::Ended(LostReason::NodeGone));
    release(lost).await;
    release(peer.lock_unfair("/other").await).await;
    assert!(hold.is_held() && server.node(&name).await.unwrap().is_some());
    release(hold).await;
    nothing_is_left(server, &name, &[&peer]).await;
}

#[tokio::test]
async fn what_a_session_may_have_lost_is_not_passed_on() {
    let server = Server::start().await.unwrap();
    let peer = Peer::sharing(&server.url(), "a", ENDLESS).await;
    let hold = peer.lock_unfair("/p").await;
    let waiting = peer.start(unfair("/p", 6 * SOON));
    wait_for_waiters(&peer, 1).await;
    let session = peer.session().unwrap();
    server.pause().unwrap();
    assert_eq!(within(SOON, hold.ended()).await, LostReason::Unconfirmed);
    let token = hold.token();
    hold.release();
    assert_eq!(session.local.queue(&"/p".into()).waiting(), 1, "passed on without a valid session");
    // A waiter whose grant fails returns to the front of the queue, unless it has withdrawn.
    let queue = session.local.queue(&"/x".into());
    for (is_there, waits) in [(true, 1), (false, 0)] {
        let (call, _answer) = peer.call(unfair("/x", SOON));
        let place = queue.bypass();
        let newcomer = place.newcomer(call.claim(Uuid::new_v4()));
        let place = is_there.then_some(place);
        let node = made_up("/x");
        let own = OwnNode::new(session.clone(), node, Membership::unfair(queue.clone()));
        queue.receive(own, Some(newcomer));
        assert_eq!(queue.waiting(), waits);
        drop(place);
        assert_eq!(queue.waiting(), 0);
    }
    drop(queue);
    drop(session);
    server.resume().unwrap();
    let next = within(3 * SOON, waiting).await.unwrap().unwrap();
    assert!(next.is_held() && next.token() > token);
    assert!(hold.state() == State::Ended(LostReason::Unconfirmed));
    release(next).await;
    nothing_is_left(&server, "/p", &[&peer]).await;
}

/// The body of a holder that overran may still be running. Only the token distinguishes its writes
/// from the next holder's.
#[tokio::test]
async fn what_was_taken_by_force_is_passed_on_with_a_higher_token() {
    let (server, chroot) = chroot("force").await;
    let peer = Peer::sharing(&chroot.url(), "a", ENDLESS).await;
    let hold = peer.lock_unfair("/p").await;
    let waiting = peer.start(unfair("/p", SOON));
    wait_for_waiters(&peer, 1).await;
    assert!(hold.end(LostReason::Overrun));
    hold.force_release();
    let next = within(SOON, waiting).await.unwrap().unwrap();
    assert_eq!(node(next.token()), node(hold.token()));
    assert!(next.token().to_bytes() > hold.token().to_bytes() && next.attempt() != hold.attempt());
    // The first holder's late release must not delete the node.
    hold.release();
    drop(hold);
    release(peer.lock_unfair("/other").await).await;
    let name = format!("{}/p", chroot.path());
    assert!(next.is_held() && server.node(&name).await.unwrap().is_some());
    release(next).await;
    nothing_is_left(server, &name, &[&peer]).await;
}

/// While other calls wait, loses the delete that ends a time slice or the create that starts the
/// next one.
#[tokio::test]
async fn an_answer_that_is_lost_between_two_shares_costs_nobody_the_lock() {
    let (server, chroot) = chroot("lostshare").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::sharing(&chroot.via(proxy.addr()).url(), "a", most(2)).await;
    let other = Peer::sharing(&chroot.url(), "b", most(2)).await;
    let name = format!("{}/p", chroot.path());
    // The first write is the delete at the end of the time slice, and the second is the next create.
    for nth in [1, 2] {
        for is_done in [true, false] {
            let (hold, log) = (peer.lock_unfair("/p").await, Log::default());
            let mut tasks = Vec::new();
            for (i, peer) in [&peer, &other].into_iter().enumerate() {
                for before in 0..4 {
                    tasks.push(log.queue_up(peer, i, before).await);
                }
            }
            let rule = if is_done {
                proxy.swallow_reply(Op::Multi, nth)
            } else {
                proxy.drop_request(Op::Multi, nth)
            };
            log.hold(0, &hold);
            for task in tasks {
                within(3 * SOON, task).await.unwrap();
            }
            assert!(rule.has_fired(), "write {nth}");
            assert_eq!(log.names().len(), 9);
            assert!(log.shares().iter().all(|share| *share <= 2), "{:?}", log.shares());
            nothing_is_left(server, &name, &[&peer, &other]).await;
        }
    }
}

/// The waiter's create is still in flight when a call with no wait time gets the node.
#[tokio::test]
async fn who_asked_in_vain_waits_no_longer_than_it_may() {
    let (server, chroot) = chroot("vain").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::sharing(&chroot.via(proxy.addr()).url(), "a", ENDLESS).await;
    let asked = proxy.hold_request(Op::Multi, 1);
    let tries = peer.start(unfair("/p", Duration::ZERO));
    asked.fired().await.unwrap();
    let waits = peer.start(unfair("/p", Duration::from_secs(2)));
    wait_for_waiters(&peer, 1).await;
    asked.release();
    let hold = within(SOON, tries).await.unwrap().unwrap();
    let error = within(SOON, waits).await.unwrap().unwrap_err();
    assert!(matches!(error, Error::Busy { .. }), "{error}");
    release(hold).await;
    nothing_is_left(server, &format!("{}/p", chroot.path()), &[&peer]).await;
}

/// A release wakes the tasks that wait for it to finish, in the middle of the handover.
#[tokio::test]
async fn a_waker_that_panics_does_not_stop_the_queue() {
    let (server, chroot) = chroot("panics").await;
    let peer = Peer::sharing(&chroot.url(), "a", ENDLESS).await;
    let hold = peer.lock_unfair("/p").await;
    let waiting = peer.start(unfair("/p", SOON));
    wait_for_waiters(&peer, 1).await;
    {
        let mut gone = pin!(hold.gone());
        assert!(gone.as_mut().poll(&mut Context::from_waker(&panicking())).is_pending());
        hold.release();
        assert!(hold.is_gone());
    }
    release(within(SOON, waiting).await.unwrap().unwrap()).await;
    nothing_is_left(server, &format!("{}/p", chroot.path()), &[&peer]).await;
}
