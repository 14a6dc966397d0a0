//! Detects reads from a snapshot that is older than an inner lock, at REPEATABLE READ.
//!
//! The server refuses a write to a row that has changed since the snapshot, but it accepts other writes that
//! are based on that row. The fence row shows whether another holder has committed since the snapshot. If one
//! has, the transaction's statistics show whether it has searched a table afterwards.

use std::sync::atomic::Ordering;

use sqlx::{PgConnection, Postgres, Row as _, raw_sql};

use super::{
    Identity,
    row_wait::{self, RowState, Waiter},
};
use crate::transaction::{
    driver::snapshots::{ReadCounters, Snapshots, Visibility},
    fence_row::Row,
    limits::ROW_CHECK_WAIT,
};

impl Snapshots for Postgres {
    fn may_read_stale_data(identity: &Identity) -> bool {
        identity.is_repeatable_read.load(Ordering::Relaxed)
    }

    async fn compare_snapshot(connection: &mut PgConnection, rows: &[&Row]) -> sqlx::Result<Visibility> {
        compare(connection, rows).await
    }

    async fn has_read(connection: &mut PgConnection, since: ReadCounters) -> sqlx::Result<bool> {
        has_read(connection, since).await
    }
}

async fn compare(connection: &mut PgConnection, rows: &[&Row]) -> sqlx::Result<Visibility> {
    // A longer wait is useless, because the snapshot would not include the commit of an open writer either.
    if let RowState::Free | RowState::Forbidden =
        row_wait::wait(connection, rows, ROW_CHECK_WAIT, Waiter::Reader).await?
    {
        return Ok(Visibility::Current);
    }
    Ok(Visibility::Stale(ReadCounters { selects: count_reads(connection).await?.unwrap_or(0), last: 0 }))
}

async fn has_read(connection: &mut PgConnection, since: ReadCounters) -> sqlx::Result<bool> {
    Ok(count_reads(connection).await? != Some(since.selects))
}

/// Returns a number that grows with each search of the application's tables, or `None` if the server keeps no
/// statistics. The system catalogs have the OIDs below 16384.
async fn count_reads(connection: &mut PgConnection) -> sqlx::Result<Option<u64>> {
    let text = "SELECT sum(pg_stat_get_xact_numscans(oid) + pg_stat_get_xact_tuples_fetched(oid))::int8 \
                FROM pg_class WHERE oid >= 16384 AND relname !~ '^zklock_' AND current_setting('track_counts')::bool";
    let rows = raw_sql(text).fetch_all(connection).await?;
    let count: Option<i64> = rows.last().ok_or(sqlx::Error::RowNotFound)?.try_get(0)?;
    Ok(count.map(i64::unsigned_abs))
}
