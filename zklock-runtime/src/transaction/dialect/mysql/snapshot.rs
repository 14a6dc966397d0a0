//! Detects when a nested call, which has joined its caller's transaction, reads from a snapshot
//! that is older than the call's lock.
//!
//! Under REPEATABLE READ, the default, a transaction's snapshot is fixed by its first plain SELECT.
//! A call that joins the transaction later holds a lock, but does not see what earlier holders
//! committed after the snapshot. Writes based on such reads would overwrite their changes.
//!
//! MySQL does not reject those writes. MariaDB does so only with `innodb_snapshot_isolation`, and only
//! if the written row itself has changed. So zklock checks for itself. The fence row shows
//! whether another holder has committed since the snapshot. If one has, the session's counters show
//! whether the user's function read from the snapshot. Only plain SELECTs do that in `InnoDB`;
//! locking reads and all other statements see the latest committed data.

use std::fmt::Write;

use sqlx::{AssertSqlSafe, MySql, MySqlConnection, Row as _, raw_sql};

use super::{
    Hex, Identity, has_no_table,
    message::{NO_SNAPSHOT_CHECK, Reply, replies},
};
use crate::transaction::{
    fence::{Row, list::ROWS_PER_MESSAGE},
    stale_reads::{ReadCounters, Snapshots, Visibility},
};

/// The prefix of zklock's own SELECTs, which distinguishes them from the body's in `SHOW PROFILES`.
const OURS: &str = "SELECT /* zklock */ ";

/// Serves the same purpose in front of a SELECT that has another prefix. No other kind of statement may
/// have this marker, because it would hide one of the body's SELECTs.
pub(super) const MARKER: &str = "/* zklock */ ";

impl Snapshots for MySql {
    const OVERWRITES_NEWER_ROWS: bool = true;

    fn may_read_stale_data(_: &Identity) -> bool {
        true
    }

    async fn compare_snapshot(connection: &mut MySqlConnection, rows: &[&Row]) -> sqlx::Result<Visibility> {
        compare(connection, rows).await
    }

    async fn count_reads(
        connection: &mut MySqlConnection,
        identity: &Identity,
        since: Option<ReadCounters>,
    ) -> sqlx::Result<Option<(ReadCounters, bool)>> {
        Ok(Some(match since {
            Some(since) => count_reads(connection, since).await?,
            None => (start_counting(connection, identity).await?, false),
        }))
    }

    async fn has_read(connection: &mut MySqlConnection, since: ReadCounters) -> sqlx::Result<bool> {
        has_read(connection, since).await
    }
}

/// Runs the statement `update`, which writes this holder's token to the fence row. Returns `None`
/// if the row is missing or rejects the token. Otherwise returns whether the transaction's snapshot
/// already contained the latest committed version of the row.
pub(super) async fn advance(
    connection: &mut MySqlConnection,
    row: &Row,
    update: &str,
) -> sqlx::Result<Option<Visibility>> {
    // The update comes last, so that neither read sees this transaction's own write.
    let replies = replies(connection, format!("{}; {update}", read_twice(row, "FOR UPDATE"))).await?;
    let [committed, shown, Reply { matched: 1, .. }] = &replies[..] else { return Ok(None) };
    visibility(connection, row, committed, shown).await.map(Some)
}

/// Returns whether the transaction's snapshot contains the latest committed version of each of `rows`.
pub(super) async fn compare(connection: &mut MySqlConnection, rows: &[&Row]) -> sqlx::Result<Visibility> {
    for rows in rows.chunks(ROWS_PER_MESSAGE) {
        let reads: Vec<_> = rows.iter().map(|row| read_twice(row, "LOCK IN SHARE MODE")).collect();
        let replies = match replies(connection, reads.join("; ")).await {
            Err(error) if has_no_table(&error) => break,
            replies => replies?,
        };
        for (row, [committed, shown]) in rows.iter().zip(replies.as_chunks().0) {
            if let stale @ Visibility::Stale(_) = visibility(connection, row, committed, shown).await? {
                return Ok(stale);
            }
        }
    }
    Ok(Visibility::Current)
}

/// Returns two statements that read the row's last writer: first as committed, with the clause `locking`, and then
/// as the transaction's snapshot shows it. A row that no holder has written looks like a missing row.
///
/// The order matters. The locking read waits for the previous holder to finish. Only then may the plain read take
/// the snapshot.
pub(super) fn read_twice(row: &Row, locking: &str) -> String {
    let read = format!(
        "{MARKER}{NO_SNAPSHOT_CHECK}SELECT IF(attempt = '', '', writer), @zklock_behind \
         FROM zklock_fence WHERE path = {} LIMIT 1",
        Hex(row.key.as_bytes()),
    );
    format!("{read} {locking}; {read}")
}

/// Compares the results of [`read_twice`], and starts to count the reads from an outdated snapshot.
async fn visibility(
    connection: &mut MySqlConnection,
    row: &Row,
    committed: &Reply,
    shown: &Reply,
) -> sqlx::Result<Visibility> {
    let key = Hex(row.key.as_bytes()).to_string();
    let is_shown = writer(committed)? == writer(shown)?;
    let noted = match committed.rows.first() {
        Some(row) => {
            row.try_get::<Option<Vec<u8>>, _>(1)?.map(|noted| String::from_utf8_lossy(&noted).into_owned())
        }
        None => None,
    };
    // An earlier call in this transaction may have updated this fence row. Both reads then see that
    // update, even if the snapshot is outdated. To cover this case, a call that finds an outdated
    // snapshot adds its path to the session variable `@zklock_behind`. Check that variable too.
    let may_be_behind = noted.as_ref().is_some_and(|noted| noted.contains(&key));
    if is_shown && !may_be_behind {
        return Ok(Visibility::Current);
    }
    let counters = counters(connection).await?;
    let noted = noted.filter(|noted| noted.starts_with(&counters.transaction));
    if is_shown && noted.is_none() {
        return Ok(Visibility::Current);
    }
    let noted = format!("{} {key}", noted.as_ref().unwrap_or(&counters.transaction));
    let text = format!("SET @zklock_behind = {}", Hex(noted.as_bytes()));
    raw_sql(AssertSqlSafe(text)).execute(&mut *connection).await?;
    Ok(Visibility::Stale(ReadCounters { selects: counters.selects, last: watch(connection).await? }))
}

/// Returns the id of the transaction that last advanced the row, or an empty id if there is no row.
pub(super) fn writer(reply: &Reply) -> sqlx::Result<Vec<u8>> {
    reply.rows.first().map_or(Ok(Vec::new()), |row| row.try_get(0))
}

/// Starts to count reads. Profiling then stays on until [`stop_counting`], even if a joined call ends its own
/// check in the meantime. Without a profile, every locking read would count as a read from the snapshot.
pub(super) async fn start_counting(
    connection: &mut MySqlConnection,
    identity: &Identity,
) -> sqlx::Result<ReadCounters> {
    *identity.is_profiling.lock() = true;
    raw_sql("SET @zklock_counting = 1").execute(&mut *connection).await?;
    Ok(ReadCounters { selects: count_selects(connection).await?, last: watch(connection).await? })
}

/// Turns on statement profiling, and returns the id of the most recent profiled statement. On a
/// server without profiling, every later SELECT counts as a snapshot read.
async fn watch(connection: &mut MySqlConnection) -> sqlx::Result<u32> {
    let text = "SET @zklock_profiling = COALESCE(@zklock_profiling, IF(@@profiling, 'ON', 'OFF')), \
                profiling_history_size = 100, profiling = 1";
    match raw_sql(text).execute(&mut *connection).await {
        Ok(_) => Ok(statements(connection).await?.last().map_or(0, |(number, _)| *number)),
        Err(sqlx::Error::Database(_)) => Ok(0),
        Err(error) => Err(error),
    }
}

/// Returns whether a SELECT may have read from the transaction's snapshot since the counters in
/// `since` were recorded. Also restores the session's `profiling` setting, unless [`start_counting`] needs it.
pub(super) async fn has_read(connection: &mut MySqlConnection, since: ReadCounters) -> sqlx::Result<bool> {
    let (_, has_read) = count_reads(connection, since).await?;
    restore_profiling(connection).await.map(|()| has_read)
}

/// Returns the current counters, and whether a SELECT may have read from the snapshot after `since`.
pub(super) async fn count_reads(
    connection: &mut MySqlConnection,
    since: ReadCounters,
) -> sqlx::Result<(ReadCounters, bool)> {
    let selects = count_selects(connection).await?;
    if selects == since.selects {
        return Ok((since, false));
    }
    let statements = statements(connection).await?;
    let harmless = statements.iter().filter(|(number, text)| *number > since.last && is_harmless(text));
    let has_read = selects.saturating_sub(since.selects) > harmless.count() as u64;
    let last = statements.last().map_or(since.last, |(number, _)| *number);
    Ok((ReadCounters { selects, last }, has_read))
}

/// Returns the number of SELECTs that the session has run. A filter with LIKE is much faster than one with WHERE.
async fn count_selects(connection: &mut MySqlConnection) -> sqlx::Result<u64> {
    let rows = raw_sql(unlimited("SHOW SESSION STATUS LIKE 'Com_select'")).fetch_all(connection).await?;
    let count: String = rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get(1)?;
    count.parse().map_err(|error| sqlx::Error::Decode(Box::new(error)))
}

pub(super) async fn stop_counting(connection: &mut MySqlConnection) -> sqlx::Result<()> {
    raw_sql("SET @zklock_counting = 0").execute(&mut *connection).await?;
    restore_profiling(connection).await
}

async fn restore_profiling(connection: &mut MySqlConnection) -> sqlx::Result<()> {
    match raw_sql("SET profiling = IF(@zklock_counting, 'ON', @zklock_profiling)").execute(connection).await {
        Ok(_) | Err(sqlx::Error::Database(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns the ids and texts of the session's recent statements, as far as profiling has recorded
/// them.
async fn statements(connection: &mut MySqlConnection) -> sqlx::Result<Vec<(u32, String)>> {
    let rows = match raw_sql(unlimited("SHOW PROFILES")).fetch_all(connection).await {
        Ok(rows) => rows,
        Err(sqlx::Error::Database(_)) => Vec::new(),
        Err(error) => return Err(error),
    };
    // The server truncates long statements, possibly in the middle of a UTF-8 character. Skip those
    // that fail to decode, so that they count as snapshot reads.
    Ok(rows.iter().filter_map(|row| Some((row.try_get(0).ok()?, row.try_get(2).ok()?))).collect())
}

/// Returns whether `text` is a SELECT that certainly ignores the snapshot: a locking read, a query of the
/// last insert id, or one of zklock's own.
fn is_harmless(text: &str) -> bool {
    if text.starts_with(OURS) || text.starts_with(MARKER) {
        return true;
    }
    // In a multi-statement message, each profile entry also contains the statements that follow.
    // Split at the first semicolon only if it cannot be inside a quote or comment.
    let is_plain =
        |text: &str| !["'", "\"", "`", "--", "#", "/*"].iter().any(|delimiter| text.contains(delimiter));
    let text = match text.split_once(';') {
        Some((first, rest)) if rest.trim().is_empty() || is_plain(text) => first,
        Some(_) => return false,
        None => text,
    };
    if ["--", "#", "/*"].iter().any(|comment| text.contains(comment)) {
        return false;
    }
    let words = text.split_whitespace().map(str::to_ascii_uppercase).collect::<Vec<_>>().join(" ");
    if words == "SELECT LAST_INSERT_ID()" {
        return true;
    }
    let words = words.trim_end_matches(" NOWAIT").trim_end_matches(" SKIP LOCKED");
    let locks =
        [" FOR UPDATE", " FOR SHARE", " LOCK IN SHARE MODE"].iter().any(|clause| words.ends_with(clause));
    // The locking clause does not apply to subqueries, so require exactly one SELECT.
    locks && words.starts_with("SELECT ") && words.matches("SELECT").count() == 1
}

/// Values of the session's status counters.
#[derive(Default)]
struct Counters {
    selects: u64,
    /// The numbers of BEGIN, COMMIT and ROLLBACK statements that the session has run. These numbers
    /// change only when a transaction begins or ends, so together they identify the open
    /// transaction.
    transaction: String,
}

async fn counters(connection: &mut MySqlConnection) -> sqlx::Result<Counters> {
    let text = "SHOW SESSION STATUS WHERE Variable_name IN ('Com_begin', 'Com_commit', 'Com_rollback', 'Com_select')";
    let mut counters = Counters::default();
    for row in raw_sql(unlimited(text)).fetch_all(connection).await? {
        let (name, value): (String, String) = (row.try_get(0)?, row.try_get(1)?);
        if name.eq_ignore_ascii_case("Com_select") {
            counters.selects = value.parse().unwrap_or(0);
        } else {
            let _ = write!(counters.transaction, "{value}/");
        }
    }
    Ok(counters)
}

/// Lifts `sql_select_limit` for one SHOW statement, which has no LIMIT clause of its own. A missing
/// row could hide a read from the snapshot.
fn unlimited(show: &str) -> AssertSqlSafe<String> {
    AssertSqlSafe(format!(
        "SET @zklock_limit = @@sql_select_limit, SESSION sql_select_limit = {}; {show}; \
         SET SESSION sql_select_limit = @zklock_limit",
        u64::MAX
    ))
}

impl Identity {
    /// Returns a query for another connection. Its result changes whenever the connection of this
    /// transaction receives a statement. On a different server, the query returns no row.
    pub(crate) fn request_counter_query(&self) -> Option<String> {
        let origin = self.origin.lock().clone()?;
        // MariaDB runs only the first comment, and MySQL only the second.
        Some(format!(
            "SELECT /*M! QUERY_ID FROM information_schema.PROCESSLIST WHERE ID = {id} */ \
             /*!80016 CAST(VARIABLE_VALUE AS UNSIGNED) FROM performance_schema.status_by_thread \
             WHERE THREAD_ID = PS_THREAD_ID({id}) AND VARIABLE_NAME = 'Bytes_received' */ \
             AND CONCAT_WS(' ', @@hostname, @@port, @@server_id) = {} AND UUID_SHORT() >> 24 = {} LIMIT 1",
            Hex(origin.server.as_bytes()),
            origin.started(),
            id = origin.connection,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::is_harmless;

    #[test]
    fn a_statement_counts_as_harmless_only_if_that_is_certain() {
        for text in [
            "SELECT b FROM t WHERE id = ? FOR UPDATE",
            "select b from t\n where id = ? for update;",
            "SELECT b FROM t WHERE state = 'new' LOCK IN SHARE MODE",
            "SELECT b FROM t FOR SHARE SKIP LOCKED",
            "select last_insert_id();",
            "SELECT b FROM t FOR UPDATE; UPDATE t SET b = 1",
            "SELECT /* zklock */ writer FROM zklock_fence; UPDATE zklock_fence SET token = 1",
        ] {
            assert!(is_harmless(text), "{text}");
        }
        for text in [
            "SELECT b FROM t WHERE id = ?",
            "SELECT b FROM t WHERE note = 'for update'",
            "SELECT b FROM t -- for update",
            "SELECT LAST_INSERT_ID(), b FROM t",
            "SELECT b FROM t WHERE id = (SELECT max(id) FROM t) FOR UPDATE",
            "SELECT b FROM t; SELECT b FROM t FOR UPDATE",
            "SELECT b FROM t WHERE note = ';' FOR UPDATE; UPDATE t SET b = 1",
            "UPDATE t SET b = 1",
        ] {
            assert!(!is_harmless(text), "{text}");
        }
    }
}
