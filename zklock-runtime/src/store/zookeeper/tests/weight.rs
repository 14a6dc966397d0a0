//! Tests with more locks than one session may hold.

use std::{sync::Arc, time::Duration};

use zklock_testkit::{Proxy, ZooKeeper as Server, wait_until};

use super::support::{PATIENT, Peer, SOON, chroot, config, fair, release, request, unfair, until, within};
use crate::{
    background::{clock::Tick, thread::Background},
    observe::Health,
    store::{
        Store,
        zookeeper::{config::Config, sessions::Sessions, store::ZooKeeper},
    },
};

/// Closing a session is one transaction that lists all its nodes. If that is larger than the server
/// can read, the server cannot restart.
#[tokio::test]
async fn servers_survive_the_end_of_a_process_that_has_thousands_of_locks() {
    // The server reads twice this size, which is enough for one full session but not for all 3,000
    // locks.
    let server = Server::builder().jute_max_buffer(550_000).start().await.unwrap();
    let background = Arc::new(Background::start().unwrap());
    let patient = Config { session_timeout: PATIENT, ..config(&server.url(), "a") };
    let locks = Sessions::connect(background, patient, Tick::now() + PATIENT).await.unwrap();
    let long = "x".repeat(400);
    let asked: Vec<_> = (0..3_000)
        .map(|number| request(&format!("/{long}{number}"), number % 2 == 0, 6 * SOON))
        .map(|request| tokio::spawn(locks.acquire(request)))
        .collect();
    let mut holds = Vec::new();
    for asked in asked {
        holds.push(within(6 * SOON, asked).await.unwrap().unwrap());
    }
    assert_eq!(locks.count(), 2);
    assert!(holds.iter().all(|hold| hold.is_held()));
    locks.close().await;
    // `close` may return before the server has ended the sessions. They then expire, which writes
    // the same transaction.
    let are_ended = async || server.metric("zk_ephemerals_count").await.is_ok_and(|count| count == 0);
    wait_until(2 * PATIENT, "the end of both sessions", are_ended).await.unwrap();
    server.restart().await.unwrap();
    let next = Peer::connect(&server.url(), "b").await;
    release(next.lock(&format!("/{long}0")).await).await;
}

#[tokio::test]
async fn the_health_covers_every_session() {
    let (server, chroot) = chroot("health").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let background = Arc::new(Background::start().unwrap());
    let deadline = Tick::now() + PATIENT;
    let locks = Sessions::connect(background.clone(), config(&chroot.url(), "a"), deadline).await.unwrap();
    let behind_proxy = config(&chroot.via(proxy.addr()).url(), "a");
    locks.add(ZooKeeper::connect(background, behind_proxy, deadline).await.unwrap());
    until("both sessions are ready", async || locks.health() == Health::Ready).await;

    proxy.refuse();
    proxy.cut();
    until("the second session is missed", async || locks.health() == Health::Disconnected).await;
    proxy.heal().unwrap();
    until("the second session is back", async || locks.health() == Health::Ready).await;
}

#[tokio::test]
async fn released_locks_no_longer_count_towards_the_session_size() {
    let (server, chroot) = chroot("weight").await;
    let peer = Peer::connect(&chroot.url(), "a").await;
    let session = peer.session().unwrap();
    for request in [fair, unfair] {
        let hold = peer.acquire(request("/a", SOON)).await.unwrap();
        assert!(!session.weight.is_nothing());
        let (next, late) =
            (peer.start(request("/a", SOON)), peer.start(request("/a", Duration::from_millis(50))));
        assert!(within(SOON, late).await.unwrap().is_err());
        release(hold).await;
        release(within(SOON, next).await.unwrap().unwrap()).await;
        until("the weight is released", async || session.weight.is_nothing()).await;
    }
    // The weight is also released if another client deletes the node.
    let hold = peer.lock_unfair("/b").await;
    server.delete_node(&format!("{}/b", chroot.path())).await.unwrap();
    within(SOON, hold.ended()).await;
    release(hold).await;
    until("what is deleted is forgotten", async || session.weight.is_nothing()).await;
}
