//! The MySQL statements for the fence rows of a long list of paths.
//!
//! Every statement that locks a fence row names exactly one row. For a list of keys, the server may
//! scan the table and wait for the rows of other paths.

use std::collections::HashSet;

use sqlx::{AssertSqlSafe, MySql, MySqlConnection, Row as _, raw_sql};

use super::{Hex, Identity, Reply, fence::is_store_gone, replies, update};
use crate::transaction::fence::{FenceLists, Row};

impl FenceLists for MySql {
    async fn create_rows(connection: &mut MySqlConnection, rows: &[&Row]) -> sqlx::Result<()> {
        let Some(Row { floor, ensemble, server_table, .. }) = rows.first() else { return Ok(()) };
        // Find the existing rows first, because an INSERT of an existing row would wait for that
        // row's lock. The `/* zklock */` marker tells the check for stale reads that this SELECT
        // does not come from the user's function.
        let keys: Vec<_> = rows.iter().map(|row| Hex(row.key.as_bytes()).to_string()).collect();
        let text = format!(
            "SELECT /* zklock */ path FROM zklock_fence FORCE INDEX (PRIMARY) WHERE path IN ({}) LIMIT {}",
            keys.join(", "),
            keys.len(),
        );
        let found = raw_sql(AssertSqlSafe(text)).fetch_all(&mut *connection).await?;
        let found = found.iter().map(|row| row.try_get(0)).collect::<sqlx::Result<HashSet<Vec<u8>>>>()?;
        let missing: Vec<_> = rows
            .iter()
            .filter(|row| !found.contains(row.key.as_bytes()))
            .map(|row| format!("SELECT {} AS path", Hex(row.key.as_bytes())))
            .collect();
        if missing.is_empty() || is_store_gone(connection, server_table.as_deref(), ensemble).await? {
            return Ok(());
        }
        // New rows copy their token from a special floor row. Lock that row during the copy, so
        // that a cleanup of old rows cannot raise its token between the read and the insert.
        let text = format!(
            "INSERT IGNORE INTO zklock_fence (path, ensemble, token, attempt, writer) \
             SELECT missing.path, {}, floor.token, '', '' FROM zklock_fence floor JOIN ({}) missing \
             WHERE floor.path = {} LOCK IN SHARE MODE",
            Hex(ensemble),
            missing.join(" UNION ALL "),
            Hex(floor.as_bytes()),
        );
        raw_sql(AssertSqlSafe(text)).execute(connection).await.map(drop)
    }

    async fn advance_rows(
        connection: &mut MySqlConnection,
        _: Option<&Identity>,
        rows: &[&Row],
    ) -> sqlx::Result<Vec<bool>> {
        let updates: Vec<_> = rows.iter().map(|row| update(row)).collect();
        let replies = replies(connection, updates.join("; ")).await?;
        Ok(replies.iter().map(|reply| reply.matched == 1).collect())
    }

    /// Advances only the rows whose latest committed version is visible in the transaction's
    /// snapshot. `snapshot::advance` makes the same comparison for a single row.
    async fn advance_current_rows(
        connection: &mut MySqlConnection,
        rows: &[&Row],
    ) -> sqlx::Result<Vec<bool>> {
        let reads: Vec<_> = rows.iter().map(|row| read_twice(row)).collect();
        let replies = replies(connection, reads.join("; ")).await?;
        let mut is_advanced = vec![false; rows.len()];
        let (mut indices, mut current) = (Vec::new(), Vec::new());
        for (index, (row, pair)) in rows.iter().zip(replies.chunks(2)).enumerate() {
            if is_current(row, pair)? {
                indices.push(index);
                current.push(*row);
            }
        }
        if !current.is_empty() {
            let results = Self::advance_rows(connection, None, &current).await?;
            for (index, result) in indices.into_iter().zip(results) {
                is_advanced[index] = result;
            }
        }
        Ok(is_advanced)
    }
}

/// Returns two statements that read the row's last writer: first as committed, and then as the
/// transaction's snapshot shows it. A row that was never advanced has an empty writer.
fn read_twice(row: &Row) -> String {
    let read = format!(
        "SELECT /* zklock */ IF(attempt = '', '', writer), @zklock_behind FROM zklock_fence WHERE path = {} LIMIT 1",
        Hex(row.key.as_bytes()),
    );
    format!("{read} FOR UPDATE; {read}")
}

/// Returns whether the transaction's snapshot includes the last commit to `row`. `replies` are the
/// results of [`read_twice`].
///
/// Returns `false` if the session variable `@zklock_behind` lists the row. An earlier call has then
/// found the snapshot outdated.
fn is_current(row: &Row, replies: &[Reply]) -> sqlx::Result<bool> {
    let [committed, shown] = replies else { return Ok(false) };
    let (Some(committed), Some(shown)) = (committed.rows.first(), shown.rows.first()) else {
        return Ok(false);
    };
    let stale_paths = committed.try_get::<Option<Vec<u8>>, _>(1)?.unwrap_or_default();
    let is_listed = String::from_utf8_lossy(&stale_paths).contains(&Hex(row.key.as_bytes()).to_string());
    Ok(!is_listed && committed.try_get::<Vec<u8>, _>(0)? == shown.try_get::<Vec<u8>, _>(0)?)
}
