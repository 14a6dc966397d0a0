//! A test of [`LockConnection::end_session`], which each store runs on its own server.

use super::{
    super::server::{Batch, LockConnection, Server},
    batch::{Process, path, request},
};

/// A session that looked dead can send a heartbeat before its removal arrives. That heartbeat has renewed its
/// lease, so the session must keep its locks.
pub(in crate::store) async fn spares_a_session_that_has_revived(server: impl Server) {
    let Process { mut connection, session, .. } = Process::connect(server).await;
    let heartbeat = |number| Batch { heartbeat: Some(number), ..Batch::default() };
    for batch in [request(1), heartbeat(2)] {
        assert!(!connection.send_batch(session, &batch).await.unwrap().is_expired);
    }

    assert!(connection.end_session(session, Some(1)).await.unwrap());
    let queue = connection.inspect(&path()).await.unwrap();
    assert_eq!(queue.len(), 1, "the revived session has lost its lock");
    assert!(!connection.send_batch(session, &heartbeat(3)).await.unwrap().is_expired);

    assert!(connection.end_session(session, Some(3)).await.unwrap());
    assert!(connection.inspect(&path()).await.unwrap().is_empty());
    assert!(connection.send_batch(session, &heartbeat(4)).await.unwrap().is_expired);
}
