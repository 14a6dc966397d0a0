//! The first statement of a transaction: it raises the fence row, sets the limits, and tells where it runs.

use std::sync::atomic::{AtomicU8, Ordering};

use sqlx::{
    AssertSqlSafe, PgConnection, Postgres, Row as _,
    postgres::{PgArguments, PgRow},
    query,
};

use super::{Mark, Origin};
use crate::transaction::fence::Row;

pub(super) type Query = sqlx::query::Query<'static, Postgres, PgArguments>;

/// The first two columns. The start of the server is read as it is sent: a number of microseconds.
const IDENTITY: &str = "pg_postmaster_start_time(), current_database()";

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
         RETURNING {IDENTITY}, txid_current(), tableoid, current_setting('transaction_isolation'), current_setting('role'){}",
        row.table,
        mark.map(|mark| mark.limits().columns(["$7", "$8"])).unwrap_or_default()
    )
}

/// With its eight parameters.
pub(super) fn bound(text: String, mark: Option<&Mark>, row: &Row) -> Query {
    // Whoever joins a transaction leaves its limits alone.
    let [statement, idle] = mark.map(|mark| mark.limits().values.clone()).unwrap_or_default();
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

/// Notes its answer, and sees to it that the limits are set.
pub(super) async fn note(connection: &mut PgConnection, mark: &Mark, raised: &PgRow) -> sqlx::Result<()> {
    note_default(mark.by_index.load(Ordering::Relaxed), raised.try_get::<&str, _>(4)? == "serializable");
    let role = Some(raised.try_get::<&str, _>(5)?).filter(|role| *role != "none").map(str::to_owned);
    let origin =
        Origin { xid: Some(raised.try_get(2)?), table: Some(raised.try_get(3)?), role, ..origin(raised)? };
    conclude(connection, mark, raised, origin).await
}

/// The first statement where there is no fence. Its parameters are the two limits.
pub(super) fn identify(mark: &Mark) -> String {
    format!("SELECT {IDENTITY}{}", mark.limits().columns(["$1", "$2"]))
}

/// With those two parameters.
pub(super) fn with_limits(text: String, mark: &Mark) -> Query {
    let [statement, idle] = mark.limits().values.clone();
    query(AssertSqlSafe(text)).bind(statement).bind(idle)
}

/// As [`note`], for that statement.
pub(super) async fn note_identity(
    connection: &mut PgConnection,
    mark: &Mark,
    told: &PgRow,
) -> sqlx::Result<()> {
    conclude(connection, mark, told, origin(told)?).await
}

fn origin(first: &PgRow) -> sqlx::Result<Origin> {
    Ok(Origin {
        server: first.try_get_unchecked(0)?,
        database: first.try_get(1)?,
        xid: None,
        table: None,
        role: None,
    })
}

async fn conclude(
    connection: &mut PgConnection,
    mark: &Mark,
    first: &PgRow,
    origin: Origin,
) -> sqlx::Result<()> {
    *mark.origin() = Some(origin);
    // Further rows of the transaction are raised without them.
    let unset = std::mem::take(&mut *mark.limits());
    unset.confirm(connection, first).await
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
