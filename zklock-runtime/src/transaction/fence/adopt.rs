//! Transfers the rows of the fence table to this ensemble after the locks have moved to another
//! store.

use sqlx::Pool;

use super::{Borrowed, CLOSED};
use crate::{
    token::Ensemble,
    transaction::{database::Database, tables::TABLE},
};

/// Assigns fence rows that other ensembles wrote to `ensemble`: all rows, or only the row of
/// `fence_key`. Returns the number of adopted rows.
///
/// Adopting all rows also closes the floor rows of the other ensembles. Otherwise their holders
/// could still commit on any path that has no fence row, or whose row is swept later.
pub(crate) async fn adopt<DB: Database>(
    pool: &Pool<DB>,
    ensemble: Ensemble,
    fence_key: Option<&str>,
) -> sqlx::Result<u64> {
    let mut borrowed = Borrowed::<DB>::of(pool).await?;
    let connection = &mut borrowed.connection;
    let (floor, ensemble) = (super::floor(ensemble), ensemble.to_bytes());
    let key = fence_key.map(super::key);
    DB::create_floor(connection, TABLE, &floor, &ensemble).await?;
    if let Some(own) = DB::read_row(connection, TABLE, &floor).await? {
        // The update runs twice, because another process may copy the closed floor into a new row
        // while the first update is running.
        for _ in 0..2 {
            DB::update_fence(connection, REOPEN, [&own.attempt, &ensemble, &CLOSED]).await?;
        }
    }
    // Adopt the rows before closing the other floors. Adoption lifts those floors, so each floor
    // then saves the highest token of its ensemble.
    let mut adopted = DB::adopt(connection, &floor, &ensemble, key.as_deref()).await?;
    if key.is_none() {
        DB::update_fence(connection, CLOSE, [&CLOSED, &ensemble, &CLOSED]).await?;
        // Adopt the rows that other ensembles created before their floors were closed.
        adopted += DB::adopt(connection, &floor, &ensemble, None).await?;
    }
    borrowed.is_done = true;
    Ok(adopted)
}

/// Closes the floor rows of all other ensembles. Each row saves its token in the `attempt` column,
/// so that the token can be restored if the locks move back.
const CLOSE: &str = "UPDATE zklock_fence SET attempt = token, token = $1 \
                     WHERE path LIKE 'floor:%' AND ensemble <> $2 AND token <> $3";

/// Restores the saved token of a closed floor row, and of the rows that were created from that
/// floor while it was closed.
const REOPEN: &str = "UPDATE zklock_fence SET token = $1 WHERE ensemble = $2 AND token = $3";
