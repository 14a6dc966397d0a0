//! Transfers the rows of the fence table to the current lock store (ensemble), after the locks have
//! moved there from another store.

use sqlx::Pool;

use super::owner::Claimant;
use crate::{
    token::Ensemble,
    transaction::{
        driver::{Database, statements::OnSqlx},
        fence_row::{self, CLOSED},
        pool::{maintenance::Borrowed, tables::TABLE},
    },
};

/// Assigns the fence table, and the rows that were written under other lock stores, to the store
/// `ensemble`. With a `fence_key`, only that row is assigned, and the table keeps its owner. Returns the number of adopted rows.
///
/// Each store has a floor row, whose token its new rows start with. Adopting all rows also gives the
/// floor rows of the other stores the `CLOSED` token, so that every row that those stores create
/// later rejects all tokens. Otherwise their holders could still commit on any path that has no fence
/// row, or whose row is deleted later.
pub(crate) async fn adopt<DB: Database>(
    pool: &Pool<DB>,
    ensemble: Ensemble,
    fence_key: Option<&str>,
) -> sqlx::Result<u64> {
    let mut borrowed = Borrowed::<DB>::of(pool).await?;
    let connection = &mut borrowed.connection;
    if fence_key.is_none() {
        let owner =
            Claimant { table: TABLE.into(), ensemble, alias: None, server_table: None, may_write: true };
        owner.replace_owner(&mut OnSqlx::<DB>(connection)).await?;
    }

    let floor = fence_row::floor(ensemble);
    let ensemble = ensemble.to_bytes();
    let key = fence_key.map(fence_row::key);

    DB::create_floor(connection, TABLE, &floor, &ensemble).await?;
    if let Some(own) = DB::read_row(connection, TABLE, &floor).await? {
        // The locks may be moving back to a store that was used before. Its fence rows may then
        // have the `CLOSED` token, which rejects all holders. Restore the token that was saved when
        // the locks moved away. Run the update twice, because another process may create a `CLOSED`
        // row during the first run.
        for _ in 0..2 {
            DB::update_fence(connection, REOPEN, [&own.attempt, &ensemble, &CLOSED]).await?;
        }
    }

    // The order of the next two steps matters. `adopt` records the highest token of each previous
    // lock store in that store's floor row. `CLOSE` then saves a copy of that token, which is
    // needed if the locks ever move back to that store.
    let mut adopted = DB::adopt(connection, &floor, &ensemble, key.as_deref()).await?;

    if key.is_none() {
        DB::update_fence(connection, CLOSE, [&CLOSED, &ensemble, &CLOSED]).await?;
        // Adopt again, because processes that use other lock stores may have created more rows
        // before the statement above shut them out.
        adopted += DB::adopt(connection, &floor, &ensemble, None).await?;
    }

    DB::check_adopted(connection, &ensemble, key.as_deref()).await?;
    borrowed.give_back(Ok(adopted)).await
}

/// Shuts out all other lock stores by giving their floor rows the `CLOSED` token, which new rows
/// then copy. The previous token is saved in the `attempt` column, so that it can be restored if
/// the locks move back.
const CLOSE: &str = "UPDATE zklock_fence SET attempt = token, token = $1 \
                     WHERE path LIKE 'floor:%' AND ensemble <> $2 AND token <> $3";

/// Undoes `CLOSE` for one lock store. It replaces the `CLOSED` token with the saved token, both in
/// the store's floor row and in the rows that have copied `CLOSED` from the floor row since.
const REOPEN: &str = "UPDATE zklock_fence SET token = $1 WHERE ensemble = $2 AND token = $3";
