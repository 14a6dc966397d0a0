//! Opens a session on the server, and defines the time limit and the errors of its requests.

use std::{sync::Arc, time::Duration};

use uuid::Uuid;

use super::server::{self, Failure, Server, valid_for};
use crate::{
    background::clock::Tick,
    error::{Cause, Error},
    hold::Lease,
    token::Ensemble,
};

/// A session on the server, and the connection that it currently uses.
pub(super) struct Session<S: Server> {
    pub(super) connection: S::Connection,
    pub(super) id: Uuid,
    pub(super) heartbeat: i64,
    pub(super) lease: Arc<Lease>,
    pub(super) ensemble: Ensemble,
}

impl<S: Server> Session<S> {
    pub(super) async fn open(server: &S, identity: &str, session_timeout: Duration) -> Result<Self, Error> {
        let (connection, ensemble) = server.connect().await?;
        Self::open_on(connection, ensemble, server, identity, session_timeout).await
    }

    pub(super) async fn open_on(
        mut connection: S::Connection,
        ensemble: Ensemble,
        server: &S,
        identity: &str,
        session_timeout: Duration,
    ) -> Result<Self, Error> {
        let id = Uuid::new_v4();
        let sent = Tick::now();
        let session = server::Session { id, lease: session_timeout, identity: identity.to_owned() };
        server.open(&mut connection, &session).await.map_err(|error| convert_error::<S>(error, server))?;
        let lease = Lease::until(sent + valid_for(session_timeout), "");
        Ok(Self { connection, id, heartbeat: 0, lease, ensemble })
    }
}

/// Returns the time limit for one request. The limit leaves enough time to try another connection
/// before the lease runs out.
pub(super) fn request_timeout(session_timeout: Duration) -> Duration {
    (session_timeout / 4).min(Duration::from_secs(5))
}

/// Converts an error of the server's client library to the error that callers see.
pub(super) fn convert_error<S: Server>(error: S::Error, server: &S) -> Error {
    if S::is_refusal(&error) {
        Error::Refused { path: None, reason: error.to_string() }
    } else if error.is_server_reply() {
        Error::Backend { path: None, source: Cause::new(error) }
    } else {
        Error::Unavailable {
            servers: server.address(),
            waited: Duration::ZERO,
            source: Some(Cause::new(error)),
        }
    }
}
