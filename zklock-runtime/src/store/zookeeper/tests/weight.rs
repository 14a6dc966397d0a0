//! More locks than the servers can take away at once.

use std::{sync::Arc, time::Duration};

use zklock_testkit::ZooKeeper as Server;

use super::{
    super::sessions::Sessions,
    support::{Peer, SOON, chroot, config, fair, plain, release, request, until, within},
};
use crate::{
    background::{clock::Tick, thread::Background},
    store::Store,
};

/// The end of a session is one transaction that names all of its nodes. When it is longer than what a server reads, the
/// server never starts again.
#[tokio::test]
async fn servers_survive_the_end_of_a_process_that_has_thousands_of_locks() {
    // It reads twice as much at a time: more than one session may have, and less than all of these.
    let server = Server::builder().jute_max_buffer(550_000).start().await.unwrap();
    let background = Arc::new(Background::start().unwrap());
    let locks = Sessions::connect(background, config(&server.url(), "a"), Tick::now() + SOON).await.unwrap();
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
    server.restart().await.unwrap();
    let next = Peer::connect(&server.url(), "b").await;
    release(next.lock(&format!("/{long}0")).await).await;
}

#[tokio::test]
async fn what_is_given_back_counts_no_more() {
    let (server, chroot) = chroot("weight").await;
    let peer = Peer::connect(&chroot.url(), "a").await;
    let session = peer.session().unwrap();
    for request in [fair, plain] {
        let hold = peer.acquire(request("/a", SOON)).await.unwrap();
        assert!(!session.weight.is_nothing());
        let (next, late) =
            (peer.start(request("/a", SOON)), peer.start(request("/a", Duration::from_millis(50))));
        assert!(within(SOON, late).await.unwrap().is_err());
        release(hold).await;
        release(within(SOON, next).await.unwrap().unwrap()).await;
        until("all is given back", async || session.weight.is_nothing()).await;
    }
    // By somebody else.
    let hold = peer.run_for("/b").await;
    server.delete_node(&format!("{}/b", chroot.path())).await.unwrap();
    within(SOON, hold.ended()).await;
    release(hold).await;
    until("what is deleted is forgotten", async || session.weight.is_nothing()).await;
}
