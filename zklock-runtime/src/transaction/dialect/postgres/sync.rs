//! Verifies that a connection's replies still match its requests.
//!
//! sqlx assumes that the next reply belongs to its latest request. If the body neither finished nor
//! aborted a COPY, or did not await its end, one extra reply is left unread. Every later request
//! then gets the previous request's reply, and a failed COMMIT would look successful.
//!
//! In sqlx-postgres 0.9.1, `PgCopyIn::begin` and `pg_begin_copy_out` do not add their query to
//! `pending_ready_for_query_count`, so `wait_until_ready` does not skip its reply.
//! `tests/servers/postgres/unread_replies.rs` reproduces this.

use std::{
    fmt::Write,
    sync::atomic::{AtomicU32, Ordering},
};

use sqlx::{AssertSqlSafe, PgConnection, Row as _, raw_sql};

/// The names of 16 settings that every role may read. `run_checked` uses each name as one
/// hexadecimal digit of a number that it asks the server to echo.
const DIGITS: [&str; 16] = [
    "array_nulls",
    "block_size",
    "bytea_output",
    "enable_hashagg",
    "enable_hashjoin",
    "enable_material",
    "enable_mergejoin",
    "enable_nestloop",
    "enable_sort",
    "enable_tidscan",
    "geqo",
    "integer_datetimes",
    "max_function_args",
    "max_identifier_length",
    "server_encoding",
    "xmlbinary",
];

/// The number of checks that this process has sent. The counter is process-wide, because consecutive
/// checks on a connection need different numbers, even if they come from different `Locks`.
static CHECKS: AtomicU32 = AtomicU32::new(0);

/// Runs `statements`, and then checks that the reply belongs to this request and not to an earlier
/// one. For that, the server must echo a number that no recent check has used.
///
/// The number is encoded as five `SHOW` commands, whose result columns are named after the
/// settings. A `SELECT` would fix the transaction's snapshot. A `SET` with a new value would add an
/// entry to `pg_stat_statements` each time, and so evict the application's own entries.
///
/// In PostgreSQL 15, `PlannedStmtRequiresSnapshot` lists `SHOW` among the statements that take no
/// snapshot.
pub(super) async fn run_checked(connection: &mut PgConnection, statements: &str) -> sqlx::Result<()> {
    let number = CHECKS.fetch_add(1, Ordering::Relaxed);
    let names = [0, 4, 8, 12, 16].map(|shift| DIGITS[(number >> shift) as usize % DIGITS.len()]);
    let mut text = statements.to_owned();
    for name in names {
        // Writing to a `String` cannot fail.
        let _ = write!(text, " SHOW {name};");
    }
    let rows = raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?;
    let is_echoed = rows.len() == names.len()
        && rows.iter().zip(names).all(|(row, name)| row.len() == 1 && row.try_column(name).is_ok());
    if is_echoed { Ok(()) } else { Err(out_of_sync()) }
}

pub(super) fn out_of_sync() -> sqlx::Error {
    sqlx::Error::Protocol(
        "the connection is out of sync because a COPY was neither finished nor aborted; await `finish` or \
         `abort` on every COPY"
            .into(),
    )
}
