//! Removes a fence row that another lock store has created for a transaction which never committed.
//!
//! On MariaDB and MySQL, a joined call commits its new row on a second connection, so the row outlives a
//! rollback. A test with locks in memory would then fail the service on its database with `ForeignFence`.
//! Such a row has only the token of its floor row, so deleting it admits no stale holder.

use crate::transaction::{
    driver::Database,
    fence_row::{Row, Stored},
};

/// The `writer` of such a row. An empty `attempt` would not identify the row, because an adopted row has
/// one too, and must keep rejecting its previous store.
pub(crate) const WRITER: &str = "unused";

/// Returns whether `stored` is such a row of another store than that of `row`.
pub(crate) fn is_foreign(row: &Row, stored: &Stored) -> bool {
    stored.writer == WRITER.as_bytes() && stored.ensemble != row.ensemble && !row.has_alias_of(stored)
}

/// Reads `row`, and deletes it if it is an unused row of another store. Returns what is stored afterwards.
pub(crate) async fn read_or_delete<DB: Database>(
    connection: &mut DB::Connection,
    row: &Row,
) -> sqlx::Result<Option<Stored>> {
    let stored = DB::read_row(connection, &row.table, &row.key).await?;
    if !stored.as_ref().is_some_and(|stored| is_foreign(row, stored)) {
        return Ok(stored);
    }

    // A holder that its own floor rejects, as after `adopt`, would leave a row that shuts out the current store.
    let floor = DB::read_row(connection, &row.table, &row.floor).await?;
    let is_deleted = floor.is_none_or(|floor| floor.token[..] < row.token[..])
        && DB::delete_unused(connection, row).await?;
    Ok(if is_deleted { None } else { stored })
}
