//! The first statement of a transaction: it raises the fence row, sets the limits, and tells where it runs.

use std::{
    fmt::Write,
    sync::atomic::{AtomicU8, Ordering},
};

use sqlx::{
    AssertSqlSafe, Postgres, Row as _,
    postgres::{PgArguments, PgRow},
    query,
};

use super::{Mark, Origin};
use crate::transaction::fence::Row;

pub(super) type Query = sqlx::query::Query<'static, Postgres, PgArguments>;

pub(super) fn text(mark: Option<&Mark>, row: &Row) -> String {
    let mut text = to(mark, row, "$3", "");
    if mark.is_some_and(|mark| mark.by_index.load(Ordering::Relaxed)) {
        // Gives the planner back, for the body, what BEGIN took from it.
        text.push_str(", set_config('enable_seqscan', NULL, true)");
    }
    text
}

/// Raises the row to the expression `token`, which may refer to the clause `from`. More columns can be appended.
///
/// The lock of the mark is taken before the row is waited for, so that the transaction can be stopped while it waits. It is only
/// tried: whoever has it is about to stop us. A SELECT of its own after BEGIN would be parsed and planned each time.
pub(super) fn to(mark: Option<&Mark>, row: &Row, token: &str, from: &str) -> String {
    format!(
        "UPDATE {} SET token = {token}, attempt = $4, writer = $5, updated_at = now() {from} \
         WHERE path = $1 AND ensemble = $2 AND (token < {token} OR (token = {token} AND attempt = $4)) \
         AND pg_try_advisory_xact_lock($6) IS NOT FALSE \
         RETURNING (date_part('epoch', pg_postmaster_start_time()) * 1000000)::int8, txid_current(), \
         tableoid::int8, current_database()::text, current_setting('transaction_isolation'), \
         NULLIF(current_setting('role'), 'none'){}",
        row.table,
        mark.map(|mark| limits(mark, "$7", "$8")).unwrap_or_default()
    )
}

/// With its eight parameters.
pub(super) fn bound(text: String, mark: Option<&Mark>, row: &Row) -> Query {
    // Whoever joins a transaction leaves its limits alone.
    let [statement, idle] = mark.map_or_else(|| ["0", "0"].map(str::to_owned), |mark| mark.limits().clone());
    query(AssertSqlSafe(text))
        .bind(&row.key)
        .bind(&row.ensemble[..])
        .bind(&row.token[..])
        .bind(&row.attempt[..])
        .bind(&row.writer[..])
        .bind(mark.map(|mark| mark.key))
        .bind(statement)
        .bind(idle)
}

/// Notes its answer.
pub(super) fn note(mark: &Mark, raised: &PgRow) -> sqlx::Result<()> {
    note_default(mark.by_index.load(Ordering::Relaxed), raised.try_get::<&str, _>(4)? == "serializable");
    *mark.origin() = Some(Origin {
        server: raised.try_get(0)?,
        xid: Some(raised.try_get(1)?),
        table: Some(raised.try_get(2)?),
        database: raised.try_get(3)?,
        role: raised.try_get(5)?,
    });
    Ok(())
}

/// Lowers the session's limits to those of the lock, and leaves those alone that an operator, a role or a database has set
/// lower. Here and not in BEGIN, where each would be a statement of its own: nobody waits yet for a transaction that has no row.
///
/// The server sets up each function in it anew at each run, so it has none that is not needed.
fn limits(mark: &Mark, statement: &str, idle: &str) -> String {
    let all = [
        ("statement_timeout", statement),
        ("lock_timeout", statement),
        ("idle_in_transaction_session_timeout", idle),
        ("transaction_timeout", idle),
    ];
    let count = match (mark.limits()[0] == "0", mark.is_17_or_newer.load(Ordering::Relaxed)) {
        (true, _) => 0,
        (false, false) => 3,
        (false, true) => 4,
    };
    all[..count].iter().fold(String::new(), |mut text, (name, limit)| {
        // Writing to a string does not fail.
        let _ = write!(text, ", {}", lower(name, limit));
        text
    })
}

/// Lowers a setting to `limit`, which is an expression of type text.
pub(super) fn lower(name: &str, limit: &str) -> String {
    format!(
        "CASE WHEN (nullif(current_setting('{name}'), '0')::interval <= {limit}::interval) IS NOT TRUE \
         THEN set_config('{name}', {limit}, true) END"
    )
}

/// The first statement where there is no fence. Its parameters are the two limits.
pub(super) fn identify(mark: &Mark) -> String {
    let limits = limits(mark, "$1", "$2");
    format!(
        "SELECT (date_part('epoch', pg_postmaster_start_time()) * 1000000)::int8, current_database()::text{limits}"
    )
}

/// Whether transactions that do not say their isolation may be at the strictest, as roles, databases and pools can have it.
/// Told by the first, and for the whole process: where it is wrong of one pool, some statements are planned anew.
static DEFAULT: AtomicU8 = AtomicU8::new(UNKNOWN);
const UNKNOWN: u8 = 0;
const LESS: u8 = 1;
const SERIALIZABLE: u8 = 2;

pub(super) fn default_may_be_serializable() -> bool {
    DEFAULT.load(Ordering::Relaxed) != LESS
}

/// Who says it is always sent on by the index, so what is not, and is at the strictest, has it by default.
fn note_default(by_index: bool, is_serializable: bool) {
    match (by_index, is_serializable) {
        (false, true) => DEFAULT.store(SERIALIZABLE, Ordering::Relaxed),
        (true, false) => {
            // Seen once is enough.
            let _ = DEFAULT.compare_exchange(UNKNOWN, LESS, Ordering::Relaxed, Ordering::Relaxed);
        }
        (true, true) | (false, false) => {}
    }
}
