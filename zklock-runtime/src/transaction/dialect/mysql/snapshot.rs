//! Under REPEATABLE READ, the default, a transaction goes on seeing what was committed before its first plain SELECT. A
//! call that joins it later has a lock, and is shown what was there before other holders committed: what it writes by
//! that would undo theirs.
//!
//! Neither server refuses such a write, except MariaDB with `innodb_snapshot_isolation`, which then rolls back the whole
//! transaction of the caller. So it is found out here. The fence row tells whether somebody has committed under the lock
//! since the snapshot; and where that is so, the server's counters tell whether the body has looked at the snapshot.
//! `InnoDB` shows it to plain SELECTs only: all other statements, and SELECTs that lock, work with what is committed now.

use std::fmt::Write;

use sqlx::{AssertSqlSafe, MySqlConnection, Row as _, raw_sql};

use super::{Answer, Hex, answers};
use crate::transaction::{
    database::{Reads, Sight},
    fence::Row,
};

/// Begins the SELECTs of ours that a body's are told from.
const OURS: &str = "SELECT /* zklock */ ";

/// Raises the fence row by `update`, and compares what is committed there with what the transaction is shown. `None`: it is
/// not to be raised by us.
pub(super) async fn raise(
    connection: &mut MySqlConnection,
    row: &Row,
    update: &str,
) -> sqlx::Result<Option<Sight>> {
    let key = Hex(row.key.as_bytes()).to_string();
    // A row that nobody has raised yet is as good as none. The locking read comes first: the other one begins the snapshot
    // where there is none yet, and must not do so before the row has been waited for. The update comes last: what a
    // transaction has written itself, it is shown.
    let read =
        format!("{OURS}IF(attempt = '', '', writer), @zklock_behind FROM zklock_fence WHERE path = {key}");
    let answers = answers(connection, format!("{read} FOR UPDATE; {read}; {update}")).await?;
    let [committed, shown, Answer { matched: 1, .. }] = &answers[..] else { return Ok(None) };
    let is_shown = writer(committed)? == writer(shown)?;
    let noted = match committed.rows.first() {
        Some(row) => {
            row.try_get::<Option<Vec<u8>>, _>(1)?.map(|noted| String::from_utf8_lossy(&noted).into_owned())
        }
        None => None,
    };
    // By now the row is what an earlier call has written that joined behind the snapshot, and was let through since it did not
    // look at it.
    let may_be_behind = noted.as_ref().is_some_and(|noted| noted.contains(&key));
    if is_shown && !may_be_behind {
        return Ok(Some(Sight::Current));
    }
    let counters = counters(connection).await?;
    let noted = noted.filter(|noted| noted.starts_with(&counters.transaction));
    if is_shown && noted.is_none() {
        return Ok(Some(Sight::Current));
    }
    let noted = format!("{} {key}", noted.as_ref().unwrap_or(&counters.transaction));
    let text = format!("SET @zklock_behind = {}", Hex(noted.as_bytes()));
    raw_sql(AssertSqlSafe(text)).execute(&mut *connection).await?;
    Ok(Some(Sight::Behind(Reads { selects: counters.selects, last: watch(connection).await? })))
}

/// Which transaction has raised the row last.
fn writer(answer: &Answer) -> sqlx::Result<Vec<u8>> {
    answer.rows.first().map_or(Ok(Vec::new()), |row| row.try_get(0))
}

/// Has the server note the statements that come next, and returns the number of the last one so far. One that cannot do
/// so makes no difference between one SELECT and another.
async fn watch(connection: &mut MySqlConnection) -> sqlx::Result<u32> {
    let text = "SET @zklock_profiling = COALESCE(@zklock_profiling, @@profiling), profiling_history_size = 100, profiling = 1";
    match raw_sql(text).execute(&mut *connection).await {
        Ok(_) => Ok(statements(connection).await?.last().map_or(0, |(number, _)| *number)),
        Err(sqlx::Error::Database(_)) => Ok(0),
        Err(error) => Err(error),
    }
}

/// Whether the snapshot has been looked at since.
pub(super) async fn has_read(connection: &mut MySqlConnection, since: Reads) -> sqlx::Result<bool> {
    let selects = counters(connection).await?.selects.saturating_sub(since.selects);
    let statements = statements(connection).await?;
    match raw_sql("SET profiling = @zklock_profiling").execute(connection).await {
        Ok(_) | Err(sqlx::Error::Database(_)) => {}
        Err(error) => return Err(error),
    }
    let harmless = statements.iter().filter(|(number, text)| *number > since.last && is_locking(text));
    Ok(selects > harmless.count() as u64)
}

/// The last statements of this session with their numbers, as far as the server has noted them.
async fn statements(connection: &mut MySqlConnection) -> sqlx::Result<Vec<(u32, String)>> {
    let rows = match raw_sql("SHOW PROFILES").fetch_all(connection).await {
        Ok(rows) => rows,
        Err(sqlx::Error::Database(_)) => Vec::new(),
        Err(error) => return Err(error),
    };
    // Of a long one there is only the beginning, which may end within a letter. It is not known then.
    Ok(rows.iter().filter_map(|row| Some((row.try_get(0).ok()?, row.try_get(2).ok()?))).collect())
}

/// Whether it is for certain a SELECT that locks all that it reads, or one of ours.
fn is_locking(text: &str) -> bool {
    if text.starts_with(OURS) {
        return true;
    }
    // Of several statements in one message each is noted with those after it. Text in quotes or comments is not looked into.
    let is_plain = |text: &str| !["'", "\"", "`", "--", "#", "/*"].iter().any(|mark| text.contains(mark));
    let text = match text.split_once(';') {
        Some((first, rest)) if rest.trim().is_empty() || is_plain(text) => first,
        Some(_) => return false,
        None => text,
    };
    if ["--", "#", "/*"].iter().any(|comment| text.contains(comment)) {
        return false;
    }
    let words = text.split_whitespace().map(str::to_ascii_uppercase).collect::<Vec<_>>().join(" ");
    let words = words.trim_end_matches(" NOWAIT").trim_end_matches(" SKIP LOCKED");
    let locks =
        [" FOR UPDATE", " FOR SHARE", " LOCK IN SHARE MODE"].iter().any(|clause| words.ends_with(clause));
    // What stands in a SELECT of its own within it is not locked.
    locks && words.starts_with("SELECT ") && words.matches("SELECT").count() == 1
}

/// What the server has counted in this session.
#[derive(Default)]
struct Counters {
    selects: u64,
    /// How many transactions have begun and ended: the same for as long as one is open, and not for longer.
    transaction: String,
}

async fn counters(connection: &mut MySqlConnection) -> sqlx::Result<Counters> {
    let text = "SHOW SESSION STATUS WHERE Variable_name IN ('Com_begin', 'Com_commit', 'Com_rollback', 'Com_select')";
    let mut counters = Counters::default();
    for row in raw_sql(text).fetch_all(connection).await? {
        let (name, value): (String, String) = (row.try_get(0)?, row.try_get(1)?);
        if name.eq_ignore_ascii_case("Com_select") {
            counters.selects = value.parse().unwrap_or(0);
        } else {
            let _ = write!(counters.transaction, "{value}/");
        }
    }
    Ok(counters)
}

#[cfg(test)]
mod tests {
    use super::is_locking;

    #[test]
    fn only_what_locks_for_certain_counts_as_locking() {
        for text in [
            "SELECT b FROM t WHERE id = ? FOR UPDATE",
            "select b from t\n where id = ? for update;",
            "SELECT b FROM t WHERE state = 'new' LOCK IN SHARE MODE",
            "SELECT b FROM t FOR SHARE SKIP LOCKED",
            "SELECT b FROM t FOR UPDATE; UPDATE t SET b = 1",
            "SELECT /* zklock */ writer FROM zklock_fence; UPDATE zklock_fence SET token = 1",
        ] {
            assert!(is_locking(text), "{text}");
        }
        for text in [
            "SELECT b FROM t WHERE id = ?",
            "SELECT b FROM t WHERE note = 'for update'",
            "SELECT b FROM t -- for update",
            "SELECT b FROM t WHERE id = (SELECT max(id) FROM t) FOR UPDATE",
            "SELECT b FROM t; SELECT b FROM t FOR UPDATE",
            "SELECT b FROM t WHERE note = ';' FOR UPDATE; UPDATE t SET b = 1",
            "UPDATE t SET b = 1",
        ] {
            assert!(!is_locking(text), "{text}");
        }
    }
}
