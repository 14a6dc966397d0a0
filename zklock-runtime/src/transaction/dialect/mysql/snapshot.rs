//! Compares the snapshot of a transaction with the fence rows of an inner lock.
//!
//! At REPEATABLE READ, the default, the first plain SELECT fixes the snapshot. A call that joins the transaction later
//! does not see what earlier holders of its lock have committed since, and its writes would overwrite their changes.
//!
//! MySQL does not reject those writes. MariaDB does so only with `innodb_snapshot_isolation`, and only if the written
//! row itself has changed. So zklock reads the fence row twice, once as committed and once from the snapshot.

use sqlx::{MySqlConnection, Row as _};

use super::{
    Hex,
    message::{MARKER, NO_SNAPSHOT_CHECK, Reply, replies},
    update,
};
use crate::transaction::{
    driver::{row_locks::Visibility, symptoms},
    fence::list::ROWS_PER_MESSAGE,
    fence_row::Row,
};

/// Returns whether the snapshot includes the last commit of each of `rows`.
pub(super) async fn compare(connection: &mut MySqlConnection, rows: &[&Row]) -> sqlx::Result<Visibility> {
    for rows in rows.chunks(ROWS_PER_MESSAGE) {
        let reads: Vec<_> = rows.iter().map(|row| read_twice(row, "LOCK IN SHARE MODE")).collect();
        let replies = match replies(connection, reads.join("; ")).await {
            Err(error) if symptoms::is_missing_table(&error) => break,
            replies => replies?,
        };

        for [committed, shown] in replies.as_chunks().0 {
            if visibility(committed, shown)? == Visibility::Outdated {
                return Ok(Visibility::Outdated);
            }
        }
    }
    Ok(Visibility::Current)
}

/// Returns the statements that write this holder's token to the fence row. [`advanced`] reads their results.
pub(super) fn advance(row: &Row) -> String {
    // The update comes last, so that neither read sees this transaction's own write.
    format!("{}; {NO_SNAPSHOT_CHECK}{}", read_twice(row, "FOR UPDATE"), update(row))
}

/// Returns `None` unless the `replies` to [`advance`] show that the row has accepted the token.
///
/// After [`Visibility::Outdated`], the caller must undo the update, which would hide that fact from a later call.
pub(super) fn advanced(replies: &[Reply]) -> sqlx::Result<Option<Visibility>> {
    let [committed, shown, Reply { matched: 1, .. }] = replies else { return Ok(None) };
    visibility(committed, shown).map(Some)
}

/// Returns two statements that read the row's last writer: first as committed, with the clause `locking`, and then
/// as the transaction's snapshot shows it. A row that no holder has written looks like a missing row.
///
/// The order matters. The locking read waits for the previous holder to finish. Only then may the plain read take
/// the snapshot.
pub(super) fn read_twice(row: &Row, locking: &str) -> String {
    let read = format!(
        "{MARKER}{NO_SNAPSHOT_CHECK}SELECT IF(attempt = X'', X'', writer) FROM zklock_fence WHERE path = {} LIMIT 1",
        Hex(row.key.as_bytes()),
    );
    format!("{read} {locking}; {read}")
}

/// Compares the results of [`read_twice`].
pub(super) fn visibility(committed: &Reply, shown: &Reply) -> sqlx::Result<Visibility> {
    Ok(if writer(committed)? == writer(shown)? { Visibility::Current } else { Visibility::Outdated })
}

/// Returns the id of the transaction that last advanced the row, or an empty id if there is no row.
fn writer(reply: &Reply) -> sqlx::Result<Vec<u8>> {
    reply.rows.first().map_or(Ok(Vec::new()), |row| row.try_get(0))
}
