//! Opens a session on the server, and defines the time limit and the errors of its requests.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;
use uuid::Uuid;

use super::{
    Settings,
    server::{self, Batch, Connecting, Failure, LockConnection, Purpose, Server, valid_for},
    survey,
};
use crate::{
    background::clock::Tick,
    boxed::outlined,
    error::{Cause, Error},
    hold::Lease,
    token::Ensemble,
    unwind::catch_panic,
};

/// A session on the server. It can outlive many connections.
pub(super) struct OwnSession {
    pub(super) id: Uuid,
    pub(super) counter: Counter,
    pub(super) lease: Arc<Lease>,
    pub(super) ensemble: Ensemble,
}

impl OwnSession {
    /// Connects for the first time, frees the locks of dead processes, and opens a session. The time
    /// spent on dead processes has its own limit, and does not count against `connect_timeout`.
    pub(super) async fn start<S: Server>(
        server: &S,
        settings: &Settings,
    ) -> Result<(Self, S::Connection), Error> {
        let &Settings { lease: session_timeout, connect_timeout, ref identity, is_idle, .. } = settings;
        let asked = Tick::now();
        let silent = |_| Error::unavailable(server.address(), asked.elapsed(), None);

        let attempt = async {
            let (mut connection, ensemble) =
                connect(server, Connecting { is_idle, ..connecting(Purpose::Start, session_timeout) })
                    .await?;
            let found = connection.survey().await.map_err(|error| convert_error(error, server))?;
            Ok::<_, Error>((connection, ensemble, found))
        };
        let (mut connection, ensemble, found) = timeout(connect_timeout, attempt).await.map_err(silent)??;
        let time_left = connect_timeout.saturating_sub(asked.elapsed());
        let counter = Counter::new(found.now, Tick::now());

        let limit = survey::time_limit(&found, settings);
        let watch = survey::expire_dead(&mut connection, found, settings);
        let watched = timeout(limit.saturating_mul(2), watch).await.map_err(silent)?;
        watched.map_err(|error| convert_error(error, server))?;

        let open = async {
            let (id, lease) = Self::open(server, &mut connection, identity, session_timeout).await?;
            Ok((Self { id, counter, lease, ensemble }, connection))
        };
        timeout(time_left, open).await.map_err(silent)?
    }

    /// Inserts the row of a new session, and returns its id and its lease.
    pub(super) async fn open<S: Server>(
        server: &S,
        connection: &mut S::Connection,
        identity: &str,
        session_timeout: Duration,
    ) -> Result<(Uuid, Arc<Lease>), Error> {
        let id = Uuid::new_v4();
        let sent = Tick::now();
        let session = server::SessionRow { id, lease: session_timeout, identity: identity.to_owned() };
        connection.open_session(&session).await.map_err(|error| convert_error::<S>(error, server))?;
        let confirmed = sent.min(connection.confirmed_at());
        Ok((id, Lease::until(confirmed + valid_for(session_timeout), "")))
    }
}

/// Numbers the heartbeats of a process.
///
/// The numbers only have to increase. They also follow the server's clock, so that a process that
/// connects can tell from a single read which sessions may be dead.
#[derive(Debug)]
pub(super) struct Counter {
    /// A reading of the server's clock in microseconds, and the local time of that reading.
    origin: (i64, Tick),
    last: i64,
    acknowledged: i64,
    /// The time when the acknowledged heartbeat was sent.
    written: Option<Tick>,
}

impl Counter {
    pub(super) fn new(server_time: i64, now: Tick) -> Self {
        Self { origin: (server_time, now), last: 0, acknowledged: 0, written: None }
    }

    /// Adds the next heartbeat to the batch.
    pub(super) fn stamp(&mut self, batch: &mut Batch, now: Tick) {
        let (server_time, then) = self.origin;
        let passed = i64::try_from(now.since(then).as_micros()).unwrap_or(0);
        self.last = (self.last + 1).max(server_time + passed);
        batch.heartbeat = Some(self.last);
        batch.acknowledged = self.acknowledged;
    }

    /// Records that the server has stored the heartbeat `number`, which was `sent` at that time.
    pub(super) fn acknowledge(&mut self, number: i64, sent: Tick) {
        self.acknowledged = number;
        self.written = Some(sent);
    }

    /// Returns whether the server has stored a heartbeat that was sent less than `age` before `now`.
    pub(super) fn is_fresh(&self, age: Duration, now: Tick) -> bool {
        self.written.is_some_and(|written| now.since(written) < age)
    }

    /// Forgets the acknowledged heartbeat, because the counter of a new session starts at zero.
    pub(super) fn start_new_session(&mut self) {
        self.acknowledged = 0;
        self.written = None;
    }
}

/// Makes one attempt to connect, and counts a panic as its failure. Tokio panics if it cannot start a
/// thread for the name lookup, and the pool's `after_connect` hook is application code.
pub(super) async fn connect<S: Server>(
    server: &S,
    connecting: Connecting,
) -> Result<(S::Connection, Ensemble), Error> {
    let result = catch_panic("the attempt to connect", outlined(server.connect(connecting))).await;
    result.map_err(|panic| Error::unavailable(server.address(), Duration::ZERO, Cause::new(panic)))?
}

pub(super) fn connecting(purpose: Purpose, session_timeout: Duration) -> Connecting {
    Connecting {
        purpose,
        is_idle: purpose == Purpose::Background,
        request_timeout: request_timeout(session_timeout),
    }
}

/// Returns the time limit for one request to the server. If a request hangs, this limit leaves
/// enough time to reconnect and send a heartbeat before the process loses its locks.
pub(super) fn request_timeout(session_timeout: Duration) -> Duration {
    (session_timeout / 4).min(Duration::from_secs(5))
}

/// Converts an error of the server's client library to the error that callers see.
pub(super) fn convert_error<S: Server>(error: S::Error, server: &S) -> Error {
    if S::is_refusal(&error) {
        Error::refused(None, Cause::new(error).to_string())
    } else if error.is_server_reply() && !S::is_outage(&error) {
        Error::backend(None, error)
    } else {
        Error::unavailable(server.address(), Duration::ZERO, Cause::new(error))
    }
}
