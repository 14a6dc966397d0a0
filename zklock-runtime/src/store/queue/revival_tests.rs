//! A test of [`Server::end_session`], which each store runs on its own server.

use std::time::Duration;

use uuid::Uuid;

use super::server::{Batch, Connecting, Join, Purpose, Server, SessionRow};
use crate::{kind::Kind, path::LockPath};

/// A session that looked dead can send a heartbeat before its removal arrives. That heartbeat has renewed its
/// lease, so the session must keep its locks.
pub(in crate::store) async fn spares_a_session_that_has_revived(server: impl Server) {
    let limit = Duration::from_mins(1);
    let connecting = Connecting { purpose: Purpose::Start, is_idle: false, request_timeout: limit };
    let (mut connection, _) = server.connect(connecting).await.unwrap();
    let session = SessionRow { id: Uuid::new_v4(), lease: limit, identity: "a tester".to_owned() };
    server.open(&mut connection, &session).await.unwrap();

    let path = LockPath::new("/held").unwrap();
    let heartbeat = |number| Batch { heartbeat: Some(number), ..Batch::default() };
    let join = Join { path: path.clone(), entry: 1, kind: Kind::Fair, function: "test", is_try: false };
    for batch in [Batch { joins: vec![join], ..heartbeat(1) }, heartbeat(2)] {
        assert!(!server.send_batch(&mut connection, session.id, &batch).await.unwrap().is_expired);
    }

    assert!(server.end_session(&mut connection, session.id, Some(1)).await.unwrap());
    let queue = server.inspect(&mut connection, &path).await.unwrap();
    assert_eq!(queue.len(), 1, "the revived session has lost its lock");
    assert!(!server.send_batch(&mut connection, session.id, &heartbeat(3)).await.unwrap().is_expired);

    assert!(server.end_session(&mut connection, session.id, Some(3)).await.unwrap());
    assert!(server.inspect(&mut connection, &path).await.unwrap().is_empty());
    assert!(server.send_batch(&mut connection, session.id, &heartbeat(4)).await.unwrap().is_expired);
}
