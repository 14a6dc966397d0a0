//! Compares the snapshot of a transaction with the fence rows of an inner lock.
//!
//! The server refuses a write to a row that has changed since the snapshot, which is all that a fenced call needs.
//! For the other calls, `row_wait` provokes the same refusal without a write.

use std::sync::atomic::Ordering;

use sqlx::{PgConnection, Postgres};

use super::{
    Identity,
    row_wait::{self, RowState, Waiter},
};
use crate::{
    error::code::pg,
    transaction::{
        driver::snapshots::{Snapshots, Visibility},
        fence_row::Row,
        limits::ROW_CHECK_WAIT,
    },
};

impl Snapshots for Postgres {
    fn has_snapshot(identity: &Identity) -> bool {
        identity.has_snapshot.load(Ordering::Relaxed)
    }

    async fn compare_snapshot(connection: &mut PgConnection, rows: &[&Row]) -> sqlx::Result<Visibility> {
        // A longer wait is useless, because the snapshot would not include the commit of an open writer either.
        let state = row_wait::wait(connection, rows, ROW_CHECK_WAIT, Waiter::Reader).await?;
        Ok(if state == RowState::Free { Visibility::Current } else { Visibility::Outdated })
    }

    fn is_outdated_snapshot(error: &sqlx::Error) -> bool {
        pg::is(error, &[pg::SERIALIZATION_FAILURE])
    }
}
