//! The round trip in which a server reads or writes the record of a job.
//!
//! The records share `zklock_permits` with the numbers of permits and the break notes, because a new table would need
//! a migration and new privileges in every database.

use std::time::Duration;

use crate::{
    background::clock::Tick,
    error::{Cause, Error},
    path::LockPath,
    store::{
        job::{Change, JobReply},
        queue::{
            server::{Server, TryFuture},
            session::convert_error,
        },
    },
};

/// The start of a record's key. No lock has such a path, because paths start with `/`.
pub(crate) const KEY_PREFIX: &str = "job:";

/// A server that stores the records of jobs beside its numbers of permits.
pub(crate) trait JobServer: Server {
    /// Whether an ordinary restart of the server can lose acknowledged writes.
    const MAY_FORGET: bool = false;

    /// Whether requests may use the lock connection if no other can be opened.
    const MAY_USE_LOCK_CONNECTION: bool = true;

    /// Prepares a new connection for the records, before its first request.
    fn prepare(&self, _connection: &mut Self::Connection) -> impl TryFuture<(), Self::Error> {
        async { Ok(()) }
    }

    /// Carries out `request` in one round trip.
    fn exchange(connection: &mut Self::Connection, request: &Exchange)
    -> impl TryFuture<Stored, Self::Error>;

    /// Connects to a server that may have forgotten records, even if it grants no locks yet.
    fn connect_for_repair(&self) -> impl Future<Output = Option<Self::Connection>> + Send {
        async { None }
    }

    /// Returns the caller's error if `error` says that the server is not set up for jobs.
    fn missing_setup(_error: &Self::Error) -> Option<Error> {
        None
    }
}

/// Returns the key of the record at `path`.
pub(crate) fn key(path: &str) -> String {
    format!("{KEY_PREFIX}{path}")
}

/// A request to apply `change` to the number under `key`.
pub(crate) struct Exchange {
    pub(crate) key: String,
    pub(crate) change: Option<Change>,
    /// Whether the server may wait for a record that another transaction has locked. Otherwise it fails with a
    /// transient error, because a wait on the lock connection would delay heartbeats and locks.
    pub(crate) may_wait: bool,
}

/// The number that is stored after an [`Exchange`], and the server's time in milliseconds since 1970.
pub(crate) type Stored = (Option<i64>, i64);

impl Exchange {
    pub(crate) fn new(path: &LockPath, change: Option<Change>) -> Self {
        Self { key: key(path.as_str()), change, may_wait: true }
    }

    /// Makes the round trip.
    pub(crate) async fn send<S: JobServer>(
        self,
        connection: &mut S::Connection,
    ) -> Result<JobReply, S::Error> {
        let sent = Tick::now();
        let (stored, now) = S::exchange(connection, &self).await?;
        Ok(JobReply { stored, now, sent })
    }
}

/// Converts the error of an [`Exchange`]. Every error that a later attempt may avoid becomes `Unavailable`.
pub(crate) fn convert<S: JobServer>(error: S::Error, server: &S) -> Error {
    if S::is_transient(&error) || S::is_full(&error) {
        Error::unavailable(server.address(), Duration::ZERO, Cause::answered(error))
    } else {
        S::missing_setup(&error).unwrap_or_else(|| convert_error(error, server))
    }
}
