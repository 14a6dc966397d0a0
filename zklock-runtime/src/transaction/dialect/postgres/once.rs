//! The PostgreSQL statements for `once` records.

use std::{fmt::Write, sync::atomic::Ordering, time::Duration};

use sqlx::{AssertSqlSafe, Connection as _, PgConnection, Postgres, Row as _, query, raw_sql};

use super::{
    Identity,
    advance::{self, Query},
    fence::SWEEP_SETTINGS,
    function::Literal,
    plans::FRESH_PLAN,
    sync::out_of_sync,
};
use crate::{
    error::code::pg,
    transaction::{
        driver::{
            Driver, GUARD,
            records::{Claimed, PendingResult, Record, Records},
        },
        fence_row::Row,
        joined::sql_transaction::{DynTransaction, SqlError},
        once::{BATCH, UNFINISHED, not_written},
        once_key::Once,
    },
};

impl Records for Postgres {
    const ONCE_TABLE: &'static str = crate::store::postgres::companions::ONCE_TABLE;

    const STORES_AFTER_CHECK: bool = true;

    async fn claim(
        connection: &mut PgConnection,
        identity: Option<&Identity>,
        row: Option<&Row>,
        table: &str,
        once: &Once,
    ) -> sqlx::Result<Claimed> {
        // The claim is part of the transaction's first statement (the fence update or the
        // identifying SELECT), which saves a round trip.
        let claim = match (identity, row) {
            (Some(_), Some(row)) => {
                advance::bound(claim_after(&advance::text(identity, row), 8, table), identity, row)
            }
            (Some(identity), None) => {
                advance::with_limits(claim_after(&advance::identify(identity), 2, table), identity)
            }
            (None, row) => {
                if let Some(row) = row
                    && !Self::advance(&mut *connection, None, row).await?
                {
                    return Ok(Claimed::Refused);
                }
                let text = format!("WITH claimed AS ({}) SELECT {}", insert(table, 0, ""), outcome(table));
                query(AssertSqlSafe(text))
            }
        };

        let Some(claimed) = bind(claim, once).fetch_optional(&mut *connection).await? else {
            return Ok(Claimed::Refused);
        };

        match (identity, row) {
            (Some(identity), Some(_)) => advance::record(identity, &claimed)?,
            (Some(identity), None) => advance::record_identity(identity, &claimed)?,
            (None, _) => {}
        }
        *once.role.lock() = claimed.try_get("claimed_as")?;
        once.is_table_off_path.store(claimed.try_get("is_off_path")?, Ordering::Relaxed);
        Ok(if claimed.try_get("is_first")? { Claimed::First } else { Claimed::Repeat })
    }

    async fn read_record(
        connection: &mut PgConnection,
        table: &str,
        once: &Once,
    ) -> sqlx::Result<Option<Record>> {
        let row = query(AssertSqlSafe(format!(
            "SELECT function_name, parameters, path, answer, coalesce(expires_at <= now(), false) FROM {table} \
             WHERE template = $1 AND once_key = $2 AND {FRESH_PLAN}",
        )))
        .bind(&once.template)
        .bind(&once.key)
        .fetch_optional(connection)
        .await?;
        row.as_ref().map(Record::read).transpose()
    }

    async fn read_committed(
        connection: &mut PgConnection,
        table: &str,
        once: &Once,
    ) -> sqlx::Result<Option<Record>> {
        // Outside a transaction, a pooler could send the prepare and the execute to different backends.
        let mut tx = connection.begin().await?;
        let record = Self::read_record(&mut tx, table, once).await?;
        tx.commit().await.map(|()| record)
    }

    async fn login_finds(connection: &mut PgConnection, table: &str) -> sqlx::Result<bool> {
        // The default is the value from the URL, the role, the database or the server, in that order.
        let text = format!(
            "SAVEPOINT zklock_login_path; SET LOCAL search_path TO DEFAULT; SELECT {}; \
             ROLLBACK TO SAVEPOINT zklock_login_path; RELEASE SAVEPOINT zklock_login_path",
            off_path_column(table)
        );
        match &raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?[..] {
            [row] => row.try_get("is_off_path").map(|is_off_path: bool| !is_off_path),
            _ => Err(out_of_sync()),
        }
    }

    async fn store_result(
        connection: &mut PgConnection,
        table: &str,
        once: &Once,
        answer: &str,
    ) -> sqlx::Result<()> {
        // The claim has given the transaction an id, so a missing id means that the body has ended it.
        let text = "SELECT current_setting('role') AS body_role, txid_current_if_assigned() IS NULL";
        let rows = match raw_sql(text).fetch_all(&mut *connection).await {
            Err(error) if pg::is(&error, &[pg::IN_FAILED_TRANSACTION]) => return Ok(()),
            rows => rows?,
        };

        match &rows[..] {
            [row] if row.try_column("body_role").is_ok() => {
                if row.try_get(1)? {
                    return update(connection, table, once, answer)
                        .await
                        .map(drop)
                        .map_err(SqlError::into_sqlx);
                }
                written(store_as_claimed(connection, row.try_get(0)?, table, once, answer).await)
            }
            _ => Err(out_of_sync()),
        }
    }

    async fn release_guard_and_store(
        connection: &mut PgConnection,
        identity: &Identity,
        _: Option<Duration>,
        pending_result: &PendingResult,
    ) -> sqlx::Result<sqlx::Result<()>> {
        let PendingResult { once, table, answer } = pending_result;

        // As in `release_guard`, the column's name shows that the reply belongs to this request. Reading
        // the role in the same message saves a round trip.
        let text = format!(
            "RELEASE SAVEPOINT {GUARD}; SELECT current_setting('role') AS zklock_role, \
             current_setting('synchronous_commit')"
        );
        let rows = match raw_sql(AssertSqlSafe(text)).fetch_all(&mut *connection).await {
            Err(error) if pg::is(&error, &[pg::NO_ACTIVE_TRANSACTION]) => {
                // The body may have committed the record itself. The call fails, but repeats need its result.
                let _ = update(connection, table, once, answer).await;
                return Err(error);
            }
            rows => rows?,
        };

        match &rows[..] {
            [row] if row.try_column("zklock_role").is_ok() => {
                identity.record_synchronous_commit(row.try_get(1)?);
                Ok(written(store_as_claimed(connection, row.try_get(0)?, table, once, answer).await))
            }
            _ => Err(out_of_sync()),
        }
    }

    async fn expire(connection: &mut PgConnection, table: &str, once: &Once) -> sqlx::Result<()> {
        // Delete the expired record, and turn sequential scans back on. They were turned off when
        // the record was found (see `PLANNER`). The user's function may now run, and its queries
        // need the normal setting.
        let text = format!(
            "WITH gone AS (DELETE FROM {table} WHERE template = $1 AND once_key = $2 AND expires_at <= now() \
             AND {FRESH_PLAN}) SELECT set_config('enable_seqscan', NULL, true)"
        );
        query(AssertSqlSafe(text)).bind(&once.template).bind(&once.key).execute(connection).await.map(drop)
    }

    async fn clean_up_records(connection: &mut PgConnection, table: &str) -> sqlx::Result<u64> {
        // Use no bound parameters, because this runs outside a transaction. A pooler could
        // otherwise send the prepare and the execute to different backends.
        let text = format!(
            "{SWEEP_SETTINGS}; SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off; \
             DELETE FROM {table} o USING (SELECT template, once_key FROM {table} WHERE expires_at <= now() \
             ORDER BY expires_at LIMIT {BATCH} FOR UPDATE SKIP LOCKED) old \
             WHERE o.template = old.template AND o.once_key = old.once_key",
        );
        raw_sql(AssertSqlSafe(text)).execute(connection).await.map(|done| done.rows_affected())
    }

    fn is_missing_once_table(error: &sqlx::Error) -> bool {
        Self::is_missing_table(error)
            && error.as_database_error().is_some_and(|error| error.message().contains("zklock_once"))
    }
}

/// Converts the result of [`store_as_claimed`] on a connection of sqlx.
fn written(stored: Result<bool, SqlError>) -> sqlx::Result<()> {
    if stored.map_err(SqlError::into_sqlx)? { Ok(()) } else { Err(not_written()) }
}

/// Stores `answer` under the role that claimed the key, because `body_role` may not see the record.
/// The body's role is selected again afterwards, for deferred triggers and for an outer transaction.
/// Returns `false` if no unfinished record was found.
pub(super) async fn store_as_claimed(
    tx: &mut dyn DynTransaction,
    body_role: &str,
    table: &str,
    once: &Once,
    answer: &str,
) -> Result<bool, SqlError> {
    const SELECT_ROLE: &str = "SELECT set_config('role', $1::text, true) AS value";
    let role = once.role.lock().clone();
    if role != body_role {
        tx.query(SELECT_ROLE, &[&role]).await?;
    }
    let is_written = update(tx, table, once, answer).await?;
    if role != body_role {
        tx.query(SELECT_ROLE, &[body_role]).await?;
    }
    Ok(is_written)
}

/// Writes `answer` to the key's record. Returns `false` if no unfinished record was found.
async fn update(
    tx: &mut dyn DynTransaction,
    table: &str,
    once: &Once,
    answer: &str,
) -> Result<bool, SqlError> {
    // The database's encoding may lack a character that is in the result. Send a non-ASCII
    // result both as UTF-8 and with JSON escapes, and let the server pick the form that it can
    // store. The UTF-8 is sent in hexadecimal, so that the server does not convert it on arrival.
    let forms = (!answer.is_ascii()).then(|| [hex::encode(answer), escaped(answer)]);
    let mut parameters = vec![&*once.template, &once.key];
    let value = if let Some(forms) = &forms {
        parameters.extend(forms.iter().map(String::as_str));
        "convert_from(CASE WHEN getdatabaseencoding() IN ('UTF8', 'SQL_ASCII') THEN decode($3::text, 'hex') \
         ELSE convert_to($4::text, 'UTF8') END, 'UTF8')"
    } else {
        parameters.push(answer);
        "$3::text"
    };

    let text = format!(
        "UPDATE {table} SET answer = {value} WHERE template = $1::text AND once_key = $2::text \
         AND (answer IS NULL OR answer = '{UNFINISHED}') AND {FRESH_PLAN} RETURNING ''::text AS value"
    );
    Ok(tx.query(&text, &parameters).await?.is_some())
}

/// Returns equivalent JSON that has only ASCII characters. Other characters can occur only inside
/// JSON strings, where an escape sequence may replace them.
fn escaped(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for unit in json.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte) if byte.is_ascii() => text.push(byte.into()),
            // Writing to a `String` cannot fail.
            _ => _ = write!(text, "\\u{unit:04x}"),
        }
    }
    text
}

/// Wraps the SQL statement `first` in a query that also inserts the record of the idempotency key,
/// provided that `first` returns a row. The row gains a column `is_first`, which is true if the key
/// was new. `parameters` is the number of parameters that `first` uses.
fn claim_after(first: &str, parameters: usize, table: &str) -> String {
    let insert = insert(table, parameters, " FROM told");
    let outcome = outcome(table);
    format!("WITH told AS ({first}), claimed AS ({insert}) SELECT told.*, {outcome}, {PLANNER} FROM told")
}

fn bind(claim: Query, once: &Once) -> Query {
    claim
        .bind(&once.template)
        .bind(&once.key)
        .bind(&once.function)
        .bind(once.parameters.as_deref())
        .bind(once.path.as_str())
        .bind(once.keep.map(|keep| i64::try_from(keep.as_micros()).unwrap_or(i64::MAX)))
}

/// Returns the INSERT for the record. Its six parameters are numbered from `before + 1`.
fn insert(table: &str, before: usize, from: &str) -> String {
    let [template, key, function, parameters, path, keep] = std::array::from_fn(|index| before + index + 1);
    format!(
        "INSERT INTO {table} (template, once_key, function_name, parameters, path, expires_at) \
         SELECT ${template}::text, ${key}::text, ${function}::text, ${parameters}::text, ${path}::text, \
         now() + ${keep}::int8 * interval '1 microsecond'{from} ON CONFLICT DO NOTHING RETURNING 1"
    )
}

/// Returns the result columns of a claim in `table`.
fn outcome(table: &str) -> String {
    let off_path = off_path_column(table);
    format!("EXISTS (SELECT FROM claimed) AS is_first, current_setting('role') AS claimed_as, {off_path}")
}

/// Returns a result column that is true if the `search_path` leads to another `zklock_once` than `table`, or
/// to none.
fn off_path_column(table: &str) -> String {
    format!("pg_table_is_visible(to_regclass({})) IS FALSE AS is_off_path", Literal(table))
}

/// A result column that disables sequential scans if the idempotency key already has a record. The
/// call reads that record next, and at SERIALIZABLE a scan would conflict with every other write to
/// the table. The user's function does not run in that case, so the setting need not be reset.
const PLANNER: &str = "CASE WHEN NOT EXISTS (SELECT FROM claimed) THEN set_config('enable_seqscan', 'off', true) END AS planner";
