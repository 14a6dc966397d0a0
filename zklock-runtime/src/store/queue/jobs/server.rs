//! The round trip in which a server reads or writes the record of a job.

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

    /// Applies `change` to the number under `key`, in one round trip. Returns the number that is
    /// stored afterwards, and the server's time in milliseconds since 1970.
    fn exchange(
        connection: &mut Self::Connection,
        key: &str,
        change: Option<Change>,
    ) -> impl TryFuture<(Option<i64>, i64), Self::Error>;

    /// Does the same as [`exchange`](Self::exchange), but fails with a transient error if another
    /// transaction has locked the record. A wait on the lock connection would delay heartbeats and locks.
    fn try_exchange(
        connection: &mut Self::Connection,
        key: &str,
        change: Option<Change>,
    ) -> impl TryFuture<(Option<i64>, i64), Self::Error> {
        Self::exchange(connection, key, change)
    }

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

/// Makes one round trip.
pub(crate) async fn exchange<S: JobServer>(
    connection: &mut S::Connection,
    path: &LockPath,
    change: Option<Change>,
) -> Result<JobReply, S::Error> {
    let sent = Tick::now();
    let (stored, now) = S::exchange(connection, &key(path.as_str()), change).await?;
    Ok(JobReply { stored, now, sent })
}

/// Makes one round trip that does not wait for a locked record.
pub(crate) async fn try_exchange<S: JobServer>(
    connection: &mut S::Connection,
    path: &LockPath,
    change: Option<Change>,
) -> Result<JobReply, S::Error> {
    let sent = Tick::now();
    let (stored, now) = S::try_exchange(connection, &key(path.as_str()), change).await?;
    Ok(JobReply { stored, now, sent })
}

/// Converts an error of [`exchange`]. Every error that a later attempt may avoid becomes `Unavailable`.
pub(crate) fn convert<S: JobServer>(error: S::Error, server: &S) -> Error {
    if S::is_transient(&error) || S::is_full(&error) {
        Error::unavailable(server.address(), Duration::ZERO, Cause::answered(error))
    } else {
        S::missing_setup(&error).unwrap_or_else(|| convert_error(error, server))
    }
}
