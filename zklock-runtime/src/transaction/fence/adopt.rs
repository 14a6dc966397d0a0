//! Transfers the rows of the fence table to the current lock store (ensemble), after the locks have
//! moved there from another store.

use sqlx::Pool;

use super::{Borrowed, CLOSED};
use crate::{
    token::Ensemble,
    transaction::{database::Database, tables::TABLE},
};

/// Assigns fence rows that were written under other lock stores to the store `ensemble`. With a
/// `fence_key`, only that row is assigned. Returns the number of adopted rows.
///
/// Adopting all rows also closes the floor rows of the other stores, so that every row that those
/// stores create later rejects all tokens. Otherwise their holders could still commit on any path
/// that has no fence row, or whose row is deleted later.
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
        // If the locks moved away from this store earlier, its rows may have the `CLOSED` token,
        // which rejects all holders. Restore the saved token. The update runs twice, because
        // another process may copy `CLOSED` into a new row while the first update is running.
        for _ in 0..2 {
            DB::update_fence(connection, REOPEN, [&own.attempt, &ensemble, &CLOSED]).await?;
        }
    }
    // Adopt the rows first, and close the other stores' floor rows afterwards. Adoption raises each
    // floor row to the highest token of its store, and closing saves that token in case the locks
    // move back.
    let mut adopted = DB::adopt(connection, &floor, &ensemble, key.as_deref()).await?;
    if key.is_none() {
        DB::update_fence(connection, CLOSE, [&CLOSED, &ensemble, &CLOSED]).await?;
        // Adopt again, because processes that use other lock stores may have created more rows
        // before the statement above shut them out.
        adopted += DB::adopt(connection, &floor, &ensemble, None).await?;
    }
    borrowed.is_done = true;
    Ok(adopted)
}

/// Shuts out all other lock stores by giving their floor rows the `CLOSED` token, which new rows
/// then copy. The previous token is saved in the `attempt` column, so that it can be restored if
/// the locks move back.
const CLOSE: &str = "UPDATE zklock_fence SET attempt = token, token = $1 \
                     WHERE path LIKE 'floor:%' AND ensemble <> $2 AND token <> $3";

/// Undoes `CLOSE` for one lock store. It replaces the `CLOSED` token with the saved token, both in
/// the store's floor row and in the rows that have copied `CLOSED` from the floor row since.
const REOPEN: &str = "UPDATE zklock_fence SET token = $1 WHERE ensemble = $2 AND token = $3";
