//! Tests of the renewal and the expiry of locks with a TTL.

use std::time::Duration;

use uuid::Uuid;
use zklock_testkit::Op;
use zookeeper_client as zk;

use super::{
    scene::Scene,
    support::{PATIENT, SOON, fair, release, until},
};
use crate::{
    background::clock::Tick,
    kind::Kind,
    path::LockPath,
    store::zookeeper::{nodes::names, shared::entries, ttl::record::expire},
};

/// Another process may resume the lock at a time that counts from the server's write, however late the reply is.
#[tokio::test]
async fn g01_a_renewal_counts_from_its_request() {
    /// The lease of every TTL from 30 seconds upwards.
    const LEASE: Duration = Duration::from_secs(15);

    let scene = Scene::new("renewal").await;
    let mut request = fair("/a", SOON);
    request.options.kind = Kind::ttl(Duration::from_hours(1));
    let hold = scene.peer.acquire(request).await.unwrap();
    let end_of_lease = || Tick::now() + hold.valid_for();

    let renewal = scene.proxy.hold_reply(Op::Multi, 1);
    renewal.fired().await.unwrap();
    let written = Tick::now();
    let before = end_of_lease();
    let next_renewal = scene.proxy.hold_request(Op::Multi, 1);
    renewal.release();
    until("the lease is extended", async || end_of_lease() > before + Duration::from_secs(1)).await;

    let lease = end_of_lease().since(written);
    assert!(lease <= LEASE, "valid for {lease:?} after the write");
    next_renewal.release();
    release(hold).await;
}

/// A waiter that seemed dead may become the holder before the request to delete its nodes arrives.
#[tokio::test]
async fn g01_expired_nodes_are_spared_if_their_owner_renews_them_first() {
    // Nodes with this TTL count as expired whenever they are read.
    const TTL: u32 = 0;

    let scene = Scene::new("revived").await;
    let directory = format!("{}/a", scene.chroot.path());
    let uuid = Uuid::new_v4();
    let lock = format!("{}0000000000", names::prefix_in(&directory, uuid));
    let marker = format!("{directory}/{}0000000001", entries::marker_prefix(uuid, Kind::Ttl(TTL)));
    for node in [&directory, &lock, &marker] {
        scene.server.create_node(node, b"").await.unwrap();
    }

    let owner = zk::Client::connector()
        .with_session_timeout(PATIENT)
        .connect(scene.server.connect_string())
        .await
        .unwrap();
    let session = scene.peer.session().unwrap();
    let path = LockPath::new("/a").unwrap();
    let entry = entries::read(&scene.server.children(&directory).await.unwrap()).remove(0);

    // The first multi request reads the server's clock, and the second one deletes the nodes.
    let delete = scene.proxy.hold_request(Op::Multi, 2);
    let (expired, ()) = tokio::join!(expire(&session, &path, &entry, TTL), async {
        delete.fired().await.unwrap();
        owner.set_data(&marker, b"renewed", None).await.unwrap();
        delete.release();
    });
    assert_eq!(expired.unwrap(), None);
    assert_eq!(scene.count("/a").await, 2, "renewed nodes were deleted");

    expire(&session, &path, &entry, TTL).await.unwrap();
    assert_eq!(scene.count("/a").await, 0);
}
