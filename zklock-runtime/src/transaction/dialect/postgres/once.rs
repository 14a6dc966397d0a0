//! The PostgreSQL statements for `once` records.
//!
//! The statements that claim a key or write a result bind and return only text, so that they also run in the
//! transaction of another library.

use std::{fmt::Write, sync::atomic::Ordering};

use sqlx::{
    AssertSqlSafe, Connection as _, PgConnection, Postgres, Row as _, postgres::PgRow, query, query::Query,
    raw_sql,
};

use super::{fence::SWEEP_SETTINGS, function::Literal, plans::FRESH_PLAN, sync::out_of_sync};
use crate::{
    error::code::pg,
    transaction::{
        driver::records::{Claimed, Claims, Record, Records, Scope},
        joined::sql_transaction::{DynTransaction, SqlError, from_json},
        once::{BATCH, UNFINISHED, not_written, vanished::POSTGRES_DATABASE},
        once_key::{Once, Sighting},
        pool::tables::ONCE_TABLE,
    },
};

impl Records for Postgres {
    const ONCE_TABLE: &'static str = crate::store::postgres::companions::ONCE_TABLE;

    const STORES_AFTER_CHECK: bool = true;

    async fn read_committed(
        connection: &mut PgConnection,
        table: &str,
        once: &Once,
    ) -> sqlx::Result<Option<Record>> {
        // Outside a transaction, a pooler could send the prepare and the execute to different backends.
        let mut tx = connection.begin().await?;
        let record = Self::read_record(&mut *tx, table, once).await?;
        tx.commit().await.map(|()| record)
    }

    async fn login_finds(connection: &mut PgConnection, table: &str) -> sqlx::Result<bool> {
        // The default is the value from the URL, the role, the database or the server, in that order.
        let text = format!(
            "SAVEPOINT zklock_login_path; SET LOCAL search_path TO DEFAULT; SELECT {} AS is_off_path; \
             ROLLBACK TO SAVEPOINT zklock_login_path; RELEASE SAVEPOINT zklock_login_path",
            is_off_path(table)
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
                    return Ok(());
                }
                store_as_claimed(connection, row.try_get(0)?, table, once, answer).await
            }
            _ => Err(out_of_sync()),
        }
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
}

impl<T: DynTransaction + ?Sized> Claims<T> for Postgres {
    async fn insert_record(tx: &mut T, scope: Scope, table: &str, once: &Once) -> sqlx::Result<Claimed> {
        let text = format!("WITH claimed AS ({}) SELECT {}", insert(table, 0, ""), outcome(table, scope));
        let values = values(once);
        let values = values.each_ref().map(String::as_str);
        let reply = tx.query(&text, &values).await.map_err(SqlError::into_sqlx)?;
        record_outcome(once, &reply.unwrap_or_default())
    }

    async fn read_record(tx: &mut T, table: &str, once: &Once) -> sqlx::Result<Option<Record>> {
        let text = format!(
            "SELECT json_build_array(function_name, parameters, path, answer, (expires_at <= now()) IS TRUE)::text \
             AS value FROM {table} WHERE template = $1::text AND once_key = $2::text AND {FRESH_PLAN}",
        );
        let reply = tx.query(&text, &[&once.template, &once.key]).await.map_err(SqlError::into_sqlx)?;
        let Some(reply) = reply else { return Ok(None) };

        let (function, parameters, path, answer, is_expired) =
            from_json(&reply).map_err(SqlError::into_sqlx)?;
        Ok(Some(Record { function, parameters, path, answer, is_expired }))
    }

    async fn expire(tx: &mut T, scope: Scope, table: &str, once: &Once) -> sqlx::Result<()> {
        // A call's own transaction has turned sequential scans off when it found the record (see `PLANNER`).
        // The body may now run, and its queries need the normal setting.
        let value = if scope == Scope::Own { "set_config('enable_seqscan', NULL, true)" } else { "''::text" };
        let text = format!(
            "WITH gone AS (DELETE FROM {table} WHERE template = $1::text AND once_key = $2::text \
             AND expires_at <= now() AND {FRESH_PLAN}) SELECT {value} AS value"
        );
        tx.query(&text, &[&once.template, &once.key]).await.map(drop).map_err(SqlError::into_sqlx)
    }
}

/// Does the same as [`Records::store_result`] in a transaction of any library. This fails if that transaction has
/// failed.
pub(crate) async fn store_in(
    tx: &mut dyn DynTransaction,
    table: &str,
    once: &Once,
    answer: &str,
) -> sqlx::Result<()> {
    let text = "SELECT current_setting($1::text) AS value WHERE txid_current_if_assigned() IS NOT NULL";
    let Some(body_role) = tx.query(text, &["role"]).await.map_err(SqlError::into_sqlx)? else {
        return Ok(());
    };
    store_as_claimed(tx, &body_role, table, once, answer).await
}

/// Stores `answer` under the role that claimed the key, because `body_role` may not see the record.
/// The body's role is selected again afterwards, for deferred triggers and for an outer transaction.
pub(super) async fn store_as_claimed(
    tx: &mut dyn DynTransaction,
    body_role: &str,
    table: &str,
    once: &Once,
    answer: &str,
) -> sqlx::Result<()> {
    const SELECT_ROLE: &str = "SELECT set_config('role', $1::text, true) AS value";

    let role = once.role.lock().clone();
    if role != body_role {
        tx.query(SELECT_ROLE, &[&role]).await.map_err(SqlError::into_sqlx)?;
    }
    let is_written = update(tx, table, once, answer).await.map_err(SqlError::into_sqlx)?;
    if role != body_role {
        tx.query(SELECT_ROLE, &[body_role]).await.map_err(SqlError::into_sqlx)?;
    }
    if is_written { Ok(()) } else { Err(not_written()) }
}

/// Writes `answer` and the end of `keep` to the key's record. Returns `false` if no unfinished record was found.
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
    let keep = once.keep.map_or_default(|keep| keep.as_micros().to_string());
    let mut parameters = vec![&*once.template, &once.key, &keep];
    let value = if let Some(forms) = &forms {
        parameters.extend(forms.iter().map(String::as_str));
        "convert_from(CASE WHEN getdatabaseencoding() IN ('UTF8', 'SQL_ASCII') THEN decode($4::text, 'hex') \
         ELSE convert_to($5::text, 'UTF8') END, 'UTF8')"
    } else {
        parameters.push(answer);
        "$4::text"
    };

    let found_table = once.found_table.lock().clone();
    let table = found_table.as_deref().unwrap_or(table);
    // `now()` would be the start of the transaction.
    let text = format!(
        "UPDATE {table} SET answer = {value}, \
         expires_at = clock_timestamp() + nullif($3::text, '')::int8 * interval '1 microsecond' \
         WHERE template = $1::text AND once_key = $2::text \
         AND answer = '{UNFINISHED}' AND {FRESH_PLAN} RETURNING ''::text AS value"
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
/// provided that `first` returns a row. The row gains the column of [`outcome`].
/// `parameters` is the number of parameters that `first` uses.
pub(super) fn claim_after(first: &str, parameters: usize, table: &str) -> String {
    let insert = insert(table, parameters, " FROM told");
    let outcome = outcome(table, Scope::Own);
    format!("WITH told AS ({first}), claimed AS ({insert}) SELECT told.*, {outcome}, {PLANNER} FROM told")
}

/// Inserts the record if `condition` is true. The one row of the reply has the given `column`, and that of [`outcome`].
pub(super) async fn claim_if(
    connection: &mut PgConnection,
    condition: &str,
    column: &str,
    table: &str,
    once: &Once,
) -> sqlx::Result<Vec<PgRow>> {
    let insert = insert(table, 0, &format!(" WHERE {condition}"));
    let text = format!("WITH claimed AS ({insert}) SELECT {column}, {}", outcome(table, Scope::Own));
    values(once).into_iter().fold(query(AssertSqlSafe(text)), Query::bind).fetch_all(connection).await
}

/// Returns the parameters of [`insert`]. The values of `same` are sent as JSON, because they may be absent or empty.
pub(super) fn values(once: &Once) -> [String; 5] {
    [
        once.template.clone(),
        once.key.clone(),
        once.function.clone(),
        serde_json::json!(once.parameters).to_string(),
        once.path.clone(),
    ]
}

/// Returns the INSERT for the record. Its five parameters are numbered from `before + 1`.
fn insert(table: &str, before: usize, from: &str) -> String {
    let [template, key, function, parameters, path] = std::array::from_fn(|index| before + index + 1);
    format!(
        "INSERT INTO {table} (template, once_key, function_name, parameters, path, answer) \
         SELECT ${template}::text, ${key}::text, ${function}::text, ${parameters}::text::json #>> '{{}}', \
         ${path}::text, '{UNFINISHED}'{from} \
         ON CONFLICT DO NOTHING RETURNING 1"
    )
}

/// Returns the result column of a claim in `table`, which [`record_outcome`] reads.
fn outcome(table: &str, scope: Scope) -> String {
    let (is_off_path, found_table) = if table == ONCE_TABLE {
        (
            "false".to_owned(),
            "(pg_identify_object('pg_class'::regclass, to_regclass('zklock_once'), 0)).identity",
        )
    } else {
        (is_off_path(table), "NULL")
    };
    // A call's own transaction creates no table.
    let creator = if scope == Scope::Own { "NULL".to_owned() } else { recent_creator(table) };
    format!(
        "json_build_array(EXISTS (SELECT FROM claimed), current_setting('role'), {is_off_path}, {found_table}, \
         {POSTGRES_DATABASE}, {}, {creator})::text AS value",
        Literal(table)
    )
}

/// Returns an expression for the id of the transaction or subtransaction that has created `table`, or for NULL if that
/// is older than the current transaction. The expression extends the 32 bits of `xmin` to the 64 of `txid_status`.
fn recent_creator(table: &str) -> String {
    format!(
        "(SELECT txid_current() + later FROM pg_class, \
         LATERAL (SELECT (xmin::text::int8 - txid_current()) & 4294967295 AS later) distance \
         WHERE oid = to_regclass({}) AND later < 16777216)",
        Literal(table)
    )
}

/// Records in `once` where and under which role its key was claimed, because the body may change both.
pub(super) fn record_outcome(once: &Once, outcome: &str) -> sqlx::Result<Claimed> {
    type Outcome = (bool, String, bool, Option<String>, String, String, Option<i64>);
    let (is_inserted, role, is_off_path, found_table, database, table, creator): Outcome =
        from_json(outcome).map_err(SqlError::into_sqlx)?;

    let place = format!("{database} {}", found_table.as_ref().unwrap_or(&table));
    *once.sighting.lock() = Some(Sighting { place, version: creator.unwrap_or(0) });
    *once.role.lock() = role;
    *once.found_table.lock() = found_table;
    once.is_table_off_path.store(is_off_path, Ordering::Relaxed);
    Ok(Claimed::from_reply(is_inserted))
}

/// Returns a condition that is true if the `search_path` leads to another `zklock_once` than `table`, or to none.
fn is_off_path(table: &str) -> String {
    format!("pg_table_is_visible(to_regclass({})) IS FALSE", Literal(table))
}

/// A result column that disables sequential scans if the idempotency key already has a record. The
/// call reads that record next, and at SERIALIZABLE a scan would conflict with every other write to
/// the table. The user's function does not run in that case, so the setting need not be reset.
const PLANNER: &str = "CASE WHEN NOT EXISTS (SELECT FROM claimed) THEN set_config('enable_seqscan', 'off', true) END AS planner";
