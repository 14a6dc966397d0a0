//! Tests of the fencing tokens of nodes that were created together.

use zklock_testkit::Op;

use super::{
    scene::Scene,
    support::{SOON, fair, release, within},
};

/// All nodes of one multi request have the same zxid.
#[tokio::test]
async fn g02_waiters_of_one_batch_get_growing_tokens() {
    let scene = Scene::new("batched").await;
    let holder = scene.peer.lock("/a").await;

    // While this request is unanswered, the next writes gather in one batch.
    let earlier_batch = scene.proxy.hold_request(Op::Multi, 1);
    let _other_call = scene.peer.start(fair("/b", SOON));
    earlier_batch.fired().await.unwrap();
    let waiters = scene.peer.start_all([fair("/a", SOON), fair("/a", SOON)]).await;
    earlier_batch.release();
    release(holder).await;

    let mut tokens = Vec::new();
    for waiter in waiters {
        let hold = within(SOON, waiter).await.unwrap().unwrap();
        tokens.push(hold.token());
        release(hold).await;
    }

    let zxid_of = |index: usize| tokens[index].to_string()[..16].to_owned();
    assert_eq!(zxid_of(0), zxid_of(1), "the nodes were created separately");
    assert!(tokens[0] < tokens[1], "{tokens:?}");
}
