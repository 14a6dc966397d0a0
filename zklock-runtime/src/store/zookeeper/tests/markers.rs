//! Tests of the session marker, which proves a quorum and shows which tokens may be in use.

use zklock_testkit::{Proxy, ZooKeeper as Server};

use super::support::{Peer, until};
use crate::{background::clock::Tick, store::zookeeper::session::ensemble};

/// A deposed leader can refuse a check and answer a `sync` on its own, so neither reply proves a quorum.
#[tokio::test]
async fn g01_a_reconnect_that_cannot_commit_a_write_ends_the_session() {
    let server = Server::start().await.unwrap();
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::patient(&format!("zk://{}", proxy.addr()), "a").await;
    let session = peer.session().unwrap();

    for marker in server.children(ensemble::NODE).await.unwrap() {
        assert!(server.delete_node(&format!("{}/{marker}", ensemble::NODE)).await.unwrap());
    }
    assert!(server.delete_node(ensemble::NODE).await.unwrap());
    proxy.cut();
    let cut = Tick::now();

    until("the reconnect", async || session.is_over() || session.last_confirmed() > cut).await;
    assert!(session.last_confirmed() < cut, "the session was confirmed without a quorum");
}

/// A session without a marker may hold a token that is older than every marker.
#[cfg(feature = "sqlx")]
#[tokio::test]
async fn g02_the_markers_bound_no_token_if_a_client_may_not_create_one() {
    use crate::store::zookeeper::session::marker;

    let server = Server::builder().extended_types(false).start().await.unwrap();
    let peer = Peer::patient(&server.url(), "a").await;
    let session = peer.session().unwrap();
    let client = zookeeper_client::Client::clone(&session.client().unwrap());
    assert!(marker::in_use(client.clone(), &session.id_node).await.is_some());

    server.set_permissions(ensemble::NODE, "rwda").await.unwrap();

    assert!(marker::in_use(client, &session.id_node).await.is_none(), "the markers are trusted");
}
