//! Tests of the requests that a session sends as heartbeats.

use zklock_testkit::Op;

use super::scene::{Scene, confirmed};

/// An isolated follower answers reads after the leader has expired the session, but it cannot answer a `sync`.
#[tokio::test]
async fn g01_a_heartbeat_needs_a_reply_from_the_leader() {
    let scene = Scene::new("heartbeat").await;
    let syncs = scene.proxy.count(Op::Sync);

    confirmed(&scene.peer.session().unwrap()).await;

    assert!(syncs.seen() > 0, "the session was confirmed without a `sync`");
}
