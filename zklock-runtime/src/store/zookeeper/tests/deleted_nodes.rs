//! Tests of nodes that an operator deletes or changes.

use zookeeper_client as zk;

use super::support::{
    Peer, SOON, chroot, fair, fake_node, release, unfair, until, wait_for_queue, wait_for_watch, within,
};
use crate::{
    error::LostReason,
    store::zookeeper::nodes::{
        janitor::OLD,
        own::{Membership, OwnNode},
    },
};

#[tokio::test]
async fn a_deleted_chroot_is_recreated_with_the_same_ensemble_id() {
    let (server, chroot) = chroot("rmr").await;
    let url = format!("{}/x", chroot.url());
    let peer = Peer::connect(&url, "a").await;
    let hold = peer.lock("/a").await;
    let ensemble = hold.token().ensemble();
    release(hold).await;
    let copy = format!("{}/x/_c_zklock_ensemble", chroot.path());
    for parent in [&copy, &format!("{}/x", chroot.path())] {
        for node in server.children(parent).await.unwrap() {
            server.delete_node(&format!("{parent}/{node}")).await.unwrap();
        }
    }
    assert!(server.delete_node(&format!("{}/x", chroot.path())).await.unwrap());
    for hold in [peer.lock("/a/b/c").await, peer.lock_unfair("/p/q").await] {
        release(hold).await;
    }
    assert_eq!(server.node(&copy).await.unwrap().unwrap().data, ensemble.to_string().as_bytes());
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
async fn a_holder_with_a_deleted_node_spares_the_next_holders_node() {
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
        let current = server.node(&node).await.unwrap().expect("the next holder's node is there");
        assert_eq!(current.ephemeral_owner, next.session().unwrap().id());
        assert_ne!(current.version, before.version, "a delete could not tell them apart");
        (lost, next) = (hold, if std::ptr::eq(next, &raw const other) { &peer } else { &other });
    }
    release(lost).await;
    assert!(server.node(&node).await.unwrap().is_none());
}

/// The next holder never saw the old node, so the versions may be equal.
#[tokio::test]
async fn a_holder_with_a_long_deleted_node_spares_the_next_holders_node() {
    let (server, chroot) = chroot("long").await;
    let [peer, other] = [Peer::connect(&chroot.url(), "a").await, Peer::connect(&chroot.url(), "b").await];
    let node = format!("{}/p", chroot.path());
    let lost = peer.lock_unfair("/p").await;
    server.delete_node(&node).await.unwrap();
    let next = other.lock_unfair("/p").await;
    tokio::time::sleep(OLD).await;
    release(lost).await;
    let current = server.node(&node).await.unwrap().expect("the next holder's node is there");
    assert_eq!(current.ephemeral_owner, other.session().unwrap().id());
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
    drop(OwnNode::new(session.clone(), fake_node("/p"), Membership::unqueued()));
    until("the janitor is done", async || session.janitor.deletes().pending == 0).await;
    assert!(server.node(&node).await.unwrap().is_some());
}

/// An operator's write changes the version of our own node.
#[tokio::test]
async fn an_own_unfair_node_is_deleted_although_its_version_changed() {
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
async fn a_holder_with_a_deleted_node_does_not_hand_over() {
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
async fn a_holder_with_a_deleted_node_does_not_block_a_recreated_directory() {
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
async fn waiters_queue_again_after_an_operator_deletes_their_nodes() {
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
    until("the waiter has queued again", async || {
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
