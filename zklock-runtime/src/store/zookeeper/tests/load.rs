//! What many callers at a time ask of the server.

use std::{
    pin::pin,
    task::{Context, Waker},
    time::Duration,
};

use zklock_testkit::{Op, Proxy};

use super::{
    super::{config::Config, group::MANY, inspect, names},
    support::{Peer, SOON, chroot, config, fair, is_queued, is_watching, release, until, within},
};
use crate::{error::Error, path::LockPath};

/// So long that no answer which is kept back ends a connection.
const LONG_SESSION: Duration = Duration::from_secs(10);

/// While the servers elect a leader, callers come and give up by the thousand, and those who come later must not wait for
/// their nodes.
#[tokio::test]
async fn no_node_is_made_for_who_gave_up_before_it_was_asked_for() {
    let (server, chroot) = chroot("gave-up").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let config = Config { session_timeout: LONG_SESSION, ..config(&chroot.via(proxy.addr()).url(), "a") };
    let peer = Peer::with(config).await.unwrap();
    let other = Peer::connect(&chroot.url(), "b").await;
    let _above = other.lock("/a").await;
    let answers = proxy.hold_reply(Op::Multi, 1);
    // As many requests as there may be: the others are only sent for many.
    let mut asked = vec![peer.start(fair("/a/x", SOON))];
    is_queued(server, &chroot, "/a/x", 1).await;
    for request in ["y", "z"] {
        let path = |number| format!("/a/{request}-{number}");
        asked.extend((0..MANY).map(|number| peer.start(fair(&path(number), SOON))));
        is_queued(server, &chroot, &path(MANY - 1), 1).await;
    }
    let start = |kind: &str, wait| {
        let start = |number| peer.start(fair(&format!("/a/{kind}-{number}"), wait));
        (0..200).map(start).collect::<Vec<_>>()
    };
    let late = start("late", Duration::from_millis(100));
    let dropped = start("dropped", SOON);
    for late in late {
        let error = within(SOON, late).await.unwrap().unwrap_err();
        assert!(matches!(error, Error::Busy { .. } | Error::Unavailable { .. }), "{error}");
    }
    for dropped in dropped {
        dropped.abort();
        assert!(dropped.await.is_err());
    }
    asked.push(peer.start(fair("/a/last", SOON)));
    answers.release();
    for asked in asked {
        release(within(SOON, asked).await.unwrap().unwrap()).await;
    }
    // The server numbers contenders by all that was ever made in their directory, which is one node for each of the others.
    let _next = other.start(fair("/a", SOON));
    let mut last = Some(0);
    until("the next one is numbered", async || {
        let names = server.children(&format!("{}/a", chroot.path())).await.unwrap();
        last = names.iter().filter_map(|name| names::sequence(name)).max();
        last > Some(0)
    })
    .await;
    assert_eq!(last.and_then(|last| usize::try_from(last).ok()), Some(3 + 2 * MANY));
    // Nor is anybody taken to be in a directory still: it goes with the next one.
    for path in ["/a/late-0", "/a/dropped-0"] {
        release(peer.lock(path).await).await;
        assert!(server.node(&format!("{}{path}", chroot.path())).await.unwrap().is_none());
    }
}

/// Those who waited behind one that hangs give up together, and each says who it is.
#[tokio::test]
async fn many_who_ask_for_the_holder_at_a_time_ask_once() {
    let (server, chroot) = chroot("who-holds").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::connect(&chroot.via(proxy.addr()).url(), "a").await;
    let other = Peer::connect(&chroot.url(), "b").await;
    let _hold = other.lock("/a").await;
    let session = peer.session().unwrap();
    let path = LockPath::new("/a").unwrap();
    let (lists, first) = (proxy.count(Op::GetChildren), proxy.hold_request(Op::GetChildren, 1));
    let mut asked: Vec<_> = (0..200).map(|_| Box::pin(inspect::holder_of(&session, &path))).collect();
    for asked in &mut asked {
        assert!(pin!(asked).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
    first.release();
    for asked in asked {
        assert_eq!(within(SOON, asked).await.as_deref(), Some("b in tests::f"));
    }
    assert_eq!(lists.seen(), 1);
}

/// After a reconnect a process may miss hundreds of them.
#[tokio::test]
async fn who_looks_for_a_node_whose_answer_was_lost_waits_for_its_turn_to_list() {
    let (server, chroot) = chroot("lost-burst").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let config = Config { session_timeout: LONG_SESSION, ..config(&chroot.via(proxy.addr()).url(), "a") };
    let peer = Peer::with(config).await.unwrap();
    let other = Peer::connect(&chroot.url(), "b").await;
    let _hold = other.lock("/a").await;
    let mut waiting = vec![peer.start(fair("/a", 3 * SOON))];
    is_queued(server, &chroot, "/a", 2).await;
    let answers = proxy.hold_reply(Op::Multi, 1);
    waiting.push(peer.start(fair("/x", SOON)));
    is_queued(server, &chroot, "/x", 1).await;
    // Gathered meanwhile, and sent as one.
    waiting.extend((0..100).map(|_| peer.start(fair("/a", 3 * SOON))));
    let session = peer.session().unwrap();
    session.tasks.run(async {}).await.unwrap();
    let lost = proxy.drop_request(Op::Multi, 1);
    let (lists, first) = (proxy.count(Op::GetChildren), proxy.hold_reply(Op::GetChildren, 1));
    answers.release();
    within(SOON, lost.fired()).await.unwrap();
    within(SOON, first.fired()).await.unwrap();
    for _ in 0..100 {
        session.tasks.run(async {}).await.unwrap();
    }
    assert!(lists.seen() <= 2, "{} at a time", lists.seen());
    first.release();
    is_queued(server, &chroot, "/a", 102).await;
}

/// It would be one list a turn, of all who wait.
#[tokio::test]
async fn two_or_three_processes_that_take_turns_list_nothing_while_they_do() {
    let (server, chroot) = chroot("turns").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::connect(&chroot.via(proxy.addr()).url(), "a").await;
    let others = [Peer::connect(&chroot.url(), "b").await, Peer::connect(&chroot.url(), "c").await];
    for processes in [2, 3] {
        let path = format!("/{processes}");
        let hold = others[0].lock(&path).await;
        let mut waiting = Vec::new();
        let mut last = 0;
        for length in 2..22 {
            let turn = length % processes;
            let next = if turn == 0 { &peer } else { &others[turn - 1] };
            waiting.push(next.start(fair(&path, 3 * SOON)));
            is_queued(server, &chroot, &path, length).await;
            last = if turn == 0 { length - 1 } else { last };
        }
        // When its last one has found its place, all of them have. Its own node is watched last.
        let directory = format!("{}{path}", chroot.path());
        let mut names = server.children(&directory).await.unwrap();
        names.sort_by_key(|name| names::sequence(name));
        is_watching(server, &peer, &format!("{directory}/{}", names[last])).await;
        let lists = proxy.count(Op::GetChildren);
        release(hold).await;
        for waiting in waiting {
            release(within(SOON, waiting).await.unwrap().unwrap()).await;
        }
        assert_eq!(lists.seen(), 0, "{processes} processes");
    }
}
