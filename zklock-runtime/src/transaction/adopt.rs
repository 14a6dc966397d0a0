//! Hands the fence table from other stores of locks to this one.

use sqlx::Pool;

use super::{
    database::Database,
    fence::{self, Borrowed, CLOSED},
    tables::TABLE,
};
use crate::token::Ensemble;

/// Gives fence rows that were written under other ensembles to `ensemble`: all of them, or that of one path. Returns
/// how many.
///
/// Adopting all rows also closes the floors of the other ensembles. Otherwise their holders could still commit on any path
/// that has no row, or whose row is swept later.
pub(crate) async fn adopt<DB: Database>(
    pool: &Pool<DB>,
    ensemble: Ensemble,
    fence_key: Option<&str>,
) -> sqlx::Result<u64> {
    let mut borrowed = Borrowed::<DB>::of(pool).await?;
    let connection = &mut borrowed.connection;
    let (floor, ensemble) = (fence::floor(ensemble), ensemble.to_bytes());
    let key = fence_key.map(fence::key);
    DB::create_floor(connection, TABLE, &floor, &ensemble).await?;
    if let Some(own) = DB::look(connection, TABLE, &floor).await? {
        // Twice: a row may be copied from the closed floor while the first statement runs.
        for _ in 0..2 {
            DB::update_fence(connection, REOPEN, [&own.attempt, &ensemble, &CLOSED]).await?;
        }
    }
    // Before the floors are closed, so that the tokens which they save are the highest ones.
    let mut adopted = DB::adopt(connection, &floor, &ensemble, key.as_deref()).await?;
    if key.is_none() {
        DB::update_fence(connection, CLOSE, [&CLOSED, &ensemble, &CLOSED]).await?;
        // The rows that were created in between.
        adopted += DB::adopt(connection, &floor, &ensemble, None).await?;
    }
    borrowed.is_done = true;
    Ok(adopted)
}

/// Saves the token of each other floor in its `attempt`, in case the locks move back.
const CLOSE: &str = "UPDATE zklock_fence SET attempt = token, token = $1 \
                     WHERE path LIKE 'floor:%' AND ensemble <> $2 AND token <> $3";

/// Gives the saved token back to a closed floor, and to the rows that were created from it.
const REOPEN: &str = "UPDATE zklock_fence SET token = $1 WHERE ensemble = $2 AND token = $3";
