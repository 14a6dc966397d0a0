//! The parts of listing and breaking locks that the three databases share.

use std::time::{Duration, SystemTime};

use sqlx::{ColumnIndex, Decode, Type};

use crate::{
    error::{Cause, Error},
    store::queue::admin::{CHUNK, JobChunk, Row},
};

/// The start of the `path` of a break note, which no lock path can have. A break note is a row in
/// `zklock_permits` that tells a holder why its connection was closed. Its `permits` column has the
/// time of the break in seconds since 1970.
pub(in crate::store) const BREAK_NOTE: &str = "broken:";

/// How long a break note is kept. A holder that is paused for longer has normally lost its session,
/// and gets `Error::Lost` for that reason.
pub(in crate::store) const BREAK_NOTE_SECONDS: u32 = 24 * 60 * 60;

/// Decodes a queue entry. The columns are the path, the ticket, the session, the kind, the identity,
/// the function, the time in microseconds, and the session's heartbeat and timeout.
pub(in crate::store) fn read_entry<R: sqlx::Row>(row: &R) -> sqlx::Result<Row>
where
    usize: ColumnIndex<R>,
    String: for<'r> Decode<'r, R::Database> + Type<R::Database>,
    i64: for<'r> Decode<'r, R::Database> + Type<R::Database>,
{
    // The types are not checked, because MySQL stores paths in binary columns.
    let mut read = Row::new(
        row.try_get_unchecked(0)?,
        row.try_get_unchecked(1)?,
        row.try_get_unchecked(2)?,
        row.try_get_unchecked(3)?,
    );

    read.entry.identity = row.try_get_unchecked(4)?;
    read.entry.function = row.try_get_unchecked(5)?;
    read.entry.since = time(row.try_get_unchecked(6)?);
    read.set_heartbeat(row.try_get_unchecked(7)?, row.try_get_unchecked(8)?);
    Ok(read)
}

/// Builds a chunk from `rows`, which are sorted by key. The next chunk starts with the last of them again.
pub(in crate::store) fn job_chunk(
    rows: impl Iterator<Item = sqlx::Result<(String, i64)>>,
    prefix: &str,
) -> sqlx::Result<JobChunk> {
    let rows = rows.collect::<sqlx::Result<Vec<_>>>()?;
    let next = rows.get(CHUNK - 1).map(|(key, _)| key.clone()).filter(|key| key.starts_with(prefix));
    Ok(JobChunk { rows, next })
}

/// Converts microseconds since the Unix epoch.
pub(in crate::store) fn time(micros: Option<i64>) -> Option<SystemTime> {
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_micros(u64::try_from(micros?).ok()?))
}

/// Builds the error for a database without lock tables. Reporting "no locks" instead would mislead
/// an operator who has connected to the wrong database.
pub(in crate::store) fn no_tables(server: &str) -> Error {
    Error::config(format!(
        "found no lock tables for {server}; use the same database, schema and role as the service"
    ))
}

/// Converts an error that needs no special explanation.
pub(in crate::store) fn failed(server: String, error: sqlx::Error) -> Error {
    match error {
        sqlx::Error::Io(_) | sqlx::Error::Tls(_) | sqlx::Error::PoolTimedOut => {
            Error::unavailable(server, Duration::ZERO, Cause::new(error))
        }
        sqlx::Error::Configuration(_) => Error::config(format!("cannot connect to {server}: {error}")),
        error => Error::backend(None, error),
    }
}
