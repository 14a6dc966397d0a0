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
//! whether the user's function read from the snapshot. Only SELECTs do that in `InnoDB`, and
//! `locking_read` recognizes those that see the latest committed data instead.

use std::fmt::Write;

use sqlx::{AssertSqlSafe, MySql, MySqlConnection, Row as _, mysql::MySqlRow, raw_sql};

use super::{
    Hex, Identity, has_no_table, locking_read,
    message::{MARKER, NO_SNAPSHOT_CHECK, Reply, replies, reply},
    new_rows::read_settings,
};
use crate::{
    error::code::{is_interruption, my},
    transaction::{
        driver::{
            Driver as _,
            snapshots::{Dependency, ReadCounters, Reads, SnapshotTime, Snapshots, Visibility},
        },
        fence::list::ROWS_PER_MESSAGE,
        fence_row::Row,
    },
};

/// The prefix of zklock's own SELECTs, which distinguishes them from the body's in `SHOW PROFILES`.
pub(super) const OURS: &str = "SELECT /* zklock */ ";

impl Snapshots for MySql {
    const OVERWRITES_NEWER_ROWS: bool = true;
    const SNAPSHOT_TIME: SnapshotTime = SnapshotTime::FirstRead;

    fn may_read_stale_data(_: &Identity) -> bool {
        true
    }

    async fn is_read_committed(connection: &mut MySqlConnection) -> sqlx::Result<bool> {
        // The steps for this level save statements by leaving `sql_select_limit` alone.
        read_settings(connection).await.map(|settings| !settings.locks_gaps && !settings.hides_profiles)
    }

    async fn advance_free_rows(connection: &mut MySqlConnection, rows: &[Row]) -> sqlx::Result<bool> {
        match reply(connection, update_free_rows(rows)).await {
            // The steps for a single row explain a missing table or privilege.
            Err(error @ sqlx::Error::Database(_)) if !Self::is_conflict(&error) => Ok(false),
            reply => Ok(reply?.matched == rows.len() as u64),
        }
    }

    async fn compare_snapshot(connection: &mut MySqlConnection, rows: &[&Row]) -> sqlx::Result<Visibility> {
        compare(connection, rows).await
    }

    async fn count_reads(
        connection: &mut MySqlConnection,
        identity: &Identity,
        since: Option<ReadCounters>,
        is_read_committed: bool,
    ) -> sqlx::Result<Option<(ReadCounters, Reads)>> {
        let limit = if is_read_committed { RowLimit::Keep } else { RowLimit::Lift };
        Ok(Some(match since {
            Some(since) => count_reads(connection, since, limit).await?,
            None => (start_counting(connection, identity, limit).await?, Reads::default()),
        }))
    }

    async fn may_use_snapshot(
        connection: &mut MySqlConnection,
        dependencies: &[&Dependency],
    ) -> sqlx::Result<bool> {
        locking_read::may_use_snapshot(connection, dependencies).await
    }

    async fn start_watching(
        connection: &mut MySqlConnection,
        counters: ReadCounters,
    ) -> sqlx::Result<ReadCounters> {
        Ok(ReadCounters { last: watch(connection, "", RowLimit::Lift).await?, ..counters })
    }

    async fn has_read(connection: &mut MySqlConnection, since: ReadCounters) -> sqlx::Result<bool> {
        let has_read = has_read(connection, since).await;
        let restored = restore_profiling(connection).await;
        has_read.and_then(|has_read| restored.map(|()| has_read))
    }

    async fn stop_watching(connection: &mut MySqlConnection) -> sqlx::Result<()> {
        restore_profiling(connection).await
    }
}

/// Returns one statement that does the work of `update` for those of `rows` that no other transaction has
/// locked. It never waits, because the order of its joins makes it write only rows that it has already locked.
/// `STRCMP` keeps the optimizer from looking up a single row first, as a constant.
fn update_free_rows(rows: &[Row]) -> String {
    let keys: Vec<_> = rows.iter().map(|row| Hex(row.key.as_bytes()).to_string()).collect();
    let select = |(row, key): (&Row, &String)| {
        format!("SELECT {key} AS path, {} AS token, {} AS attempt", Hex(&row.token), Hex(&row.attempt))
    };

    format!(
        "{NO_SNAPSHOT_CHECK}UPDATE (SELECT path FROM zklock_fence FORCE INDEX (PRIMARY) WHERE path IN ({}) \
         LIMIT {} FOR UPDATE SKIP LOCKED) free \
         STRAIGHT_JOIN zklock_fence f FORCE INDEX (PRIMARY) ON f.path = free.path \
         STRAIGHT_JOIN ({}) ours ON STRCMP(ours.path, free.path) = 0 \
         SET f.token = ours.token, f.attempt = ours.attempt, f.writer = {} \
         WHERE f.ensemble = {} AND (f.token < ours.token OR (f.token = ours.token AND f.attempt = ours.attempt))",
        keys.join(", "),
        keys.len(),
        rows.iter().zip(&keys).map(select).collect::<Vec<_>>().join(" UNION ALL "),
        Hex(&rows[0].writer),
        Hex(&rows[0].ensemble),
    )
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
async fn compare(connection: &mut MySqlConnection, rows: &[&Row]) -> sqlx::Result<Visibility> {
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
        "{MARKER}{NO_SNAPSHOT_CHECK}SELECT IF(attempt = X'', X'', writer), @zklock_behind \
         FROM zklock_fence WHERE path = {} LIMIT 1",
        Hex(row.key.as_bytes()),
    );
    format!("{read} {locking}; {read}")
}

/// Compares the results of [`read_twice`], and records an outdated snapshot for later calls on the same path.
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

    // The variable outlives a transaction, so ignore a value that an earlier transaction has set.
    let counters = counters(connection).await?;
    let noted = noted.filter(|noted| noted.starts_with(&counters.transaction));
    if is_shown && noted.is_none() {
        return Ok(Visibility::Current);
    }

    let noted = format!("{} {key}", noted.as_ref().unwrap_or(&counters.transaction));
    let text = format!("SET @zklock_behind = {}", Hex(noted.as_bytes()));
    raw_sql(AssertSqlSafe(text)).execute(&mut *connection).await?;
    Ok(Visibility::Stale(ReadCounters { selects: counters.selects, last: 0 }))
}

/// Returns the id of the transaction that last advanced the row, or an empty id if there is no row.
pub(super) fn writer(reply: &Reply) -> sqlx::Result<Vec<u8>> {
    reply.rows.first().map_or(Ok(Vec::new()), |row| row.try_get(0))
}

/// Starts to count reads. Profiling then stays on until [`stop_counting`], even if a joined call ends its own
/// check in the meantime. Without a profile, every locking read would count as a read from the snapshot.
async fn start_counting(
    connection: &mut MySqlConnection,
    identity: &Identity,
    limit: RowLimit,
) -> sqlx::Result<ReadCounters> {
    *identity.is_profiling.lock() = true;
    let selects = count_selects(connection).await?;
    Ok(ReadCounters { selects, last: watch(connection, ", @zklock_counting = 1", limit).await? })
}

/// Turns on statement profiling, and returns the id of the most recent profiled statement. On a
/// server without profiling, every later SELECT counts as a snapshot read. `also_set` has further assignments.
async fn watch(connection: &mut MySqlConnection, also_set: &str, limit: RowLimit) -> sqlx::Result<u32> {
    let text = "SET @zklock_profiling = COALESCE(@zklock_profiling, IF(@@profiling, 'ON', 'OFF')), \
                @zklock_history = COALESCE(@zklock_history, @@profiling_history_size), \
                profiling_history_size = 100, profiling = 1";
    match raw_sql(AssertSqlSafe(format!("{text}{also_set}"))).execute(&mut *connection).await {
        Err(error) if lacks_profiling(&error) => return Ok(0),
        set => set?,
    };

    let statements = statements(connection, limit).await?;
    Ok(statements.last().map_or(0, |(number, _)| *number))
}

/// Returns whether a statement about profiling has failed because the server does not offer it.
fn lacks_profiling(error: &sqlx::Error) -> bool {
    error.as_database_error().is_some() && !is_interruption(error) && !my::is_transient(error)
}

/// Returns whether a SELECT may have read from the transaction's snapshot since the counters in
/// `since` were recorded.
async fn has_read(connection: &mut MySqlConnection, since: ReadCounters) -> sqlx::Result<bool> {
    let (_, reads) = count_reads(connection, since, RowLimit::Lift).await?;
    Ok(reads.has_plain_read
        || locking_read::may_use_snapshot(connection, &Vec::from_iter(&reads.dependencies)).await?)
}

/// Returns the current counters, and the SELECTs after `since`.
async fn count_reads(
    connection: &mut MySqlConnection,
    since: ReadCounters,
    limit: RowLimit,
) -> sqlx::Result<(ReadCounters, Reads)> {
    let selects = count_selects(connection).await?;
    if selects == since.selects {
        return Ok((since, Reads::default()));
    }

    let statements = statements(connection, limit).await?;
    let recent = statements.iter().filter(|(number, _)| *number > since.last);
    let locking: Vec<_> = recent.filter_map(|(_, text)| locking_read::dependencies(text)).collect();
    let has_plain_read = selects.saturating_sub(since.selects) > locking.len() as u64;

    let last = statements.last().map_or(since.last, |(number, _)| *number);
    Ok((
        ReadCounters { selects, last },
        Reads { has_plain_read, dependencies: locking.into_iter().flatten().collect() },
    ))
}

/// Returns the number of SELECTs that the session has run.
async fn count_selects(connection: &mut MySqlConnection) -> sqlx::Result<u64> {
    // A filter with LIKE is much faster than one with WHERE.
    let rows = show_status(connection, "SHOW SESSION STATUS LIKE 'Com_select'", 1).await?;
    let count: String = rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get(1)?;
    count.parse().map_err(|error| sqlx::Error::Decode(Box::new(error)))
}

/// Restores both settings of profiling after the transaction. Before its end, a shorter history could lose
/// statements that the check of an enclosing call still needs.
pub(super) async fn stop_counting(connection: &mut MySqlConnection) -> sqlx::Result<()> {
    let text = "SET @zklock_counting = 0, \
                profiling = @zklock_profiling, profiling_history_size = CAST(@zklock_history AS UNSIGNED)";
    set_profiling(connection, text).await
}

/// Restores the session's `profiling` setting, unless [`start_counting`] needs it.
async fn restore_profiling(connection: &mut MySqlConnection) -> sqlx::Result<()> {
    set_profiling(connection, "SET profiling = IF(@zklock_counting, 'ON', @zklock_profiling)").await
}

/// Runs `text`, and repeats it after an interruption, because the connection will return to a pool.
async fn set_profiling(connection: &mut MySqlConnection, text: &'static str) -> sqlx::Result<()> {
    let mut repeats = 0..3;
    loop {
        match raw_sql(text).execute(&mut *connection).await {
            Err(error) if is_interruption(&error) && repeats.next().is_some() => {}
            Err(error) if !lacks_profiling(&error) => return Err(error),
            _ => return Ok(()),
        }
    }
}

/// Returns the ids and texts of the session's recent statements, as far as profiling has recorded
/// them.
async fn statements(connection: &mut MySqlConnection, limit: RowLimit) -> sqlx::Result<Vec<(u32, String)>> {
    let rows = match raw_sql(show("SHOW PROFILES", limit)).fetch_all(connection).await {
        Ok(rows) => rows,
        Err(error) if lacks_profiling(&error) => Vec::new(),
        Err(error) => return Err(error),
    };
    // The server truncates long statements, possibly in the middle of a UTF-8 character. Skip those
    // that fail to decode, so that they count as snapshot reads.
    Ok(rows.iter().filter_map(|row| Some((row.try_get(0).ok()?, row.try_get(2).ok()?))).collect())
}

/// Returns a text that distinguishes the open transaction from the other transactions of its session.
pub(super) async fn transaction_id(connection: &mut MySqlConnection) -> sqlx::Result<String> {
    Ok(counters(connection).await?.transaction)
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
    for row in show_status(connection, text, 4).await? {
        let name: String = row.try_get(0)?;
        let value: String = row.try_get(1)?;
        if name.eq_ignore_ascii_case("Com_select") {
            counters.selects = value.parse().unwrap_or(0);
        } else {
            let _ = write!(counters.transaction, "{value}/");
        }
    }
    Ok(counters)
}

/// Returns the `count` rows of `statement`. This lifts `sql_select_limit` only if rows are missing, because each
/// further statement pushes one of the body's statements out of the server's history.
async fn show_status(
    connection: &mut MySqlConnection,
    statement: &str,
    count: usize,
) -> sqlx::Result<Vec<MySqlRow>> {
    let rows = raw_sql(show(statement, RowLimit::Keep)).fetch_all(&mut *connection).await?;
    if rows.len() == count {
        return Ok(rows);
    }
    raw_sql(show(statement, RowLimit::Lift)).fetch_all(connection).await
}

/// What a SHOW statement does about `sql_select_limit`. Such a statement has no LIMIT clause of its own, and a
/// missing row could hide a read from the snapshot.
#[derive(Clone, Copy)]
enum RowLimit {
    /// The limit is known to be high enough.
    Keep,
    Lift,
}

fn show(statement: &str, limit: RowLimit) -> AssertSqlSafe<String> {
    AssertSqlSafe(match limit {
        RowLimit::Keep => statement.to_owned(),
        RowLimit::Lift => format!(
            "SET @zklock_limit = @@sql_select_limit, SESSION sql_select_limit = {}; {statement}; \
             SET SESSION sql_select_limit = @zklock_limit",
            u64::MAX
        ),
    })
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
