//! The PostgreSQL statements for `once` records.

use std::time::Duration;

use sqlx::{AssertSqlSafe, PgConnection, Postgres, Row as _, query, raw_sql};

use super::{
    Identity,
    advance::{self, Query},
    fence::Text,
    function::Literal,
    once_result::{self, Inserted},
};
use crate::{
    error::code::pg,
    transaction::{
        database::{Driver, GUARD},
        fence::Row,
        once::{BATCH, Claimed, Once, PendingResult, Record, Records, UNFINISHED},
        tables::ONCE_TABLE,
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
                let insert = insert(table, 0, "");
                query(AssertSqlSafe(format!(
                    "WITH claimed AS ({insert}) SELECT * FROM (SELECT) told LEFT JOIN claimed ON true"
                )))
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
        if claimed.try_get::<Option<bool>, _>("is_first")?.is_none() {
            return Ok(Claimed::Repeat);
        }
        *once.inserted.lock() = Inserted::read(&claimed)?;
        Ok(Claimed::First)
    }

    async fn read_record(
        connection: &mut PgConnection,
        table: &str,
        once: &Once,
    ) -> sqlx::Result<Option<Record>> {
        let row = query(AssertSqlSafe(format!(
            "SELECT function_name, parameters, path, answer, coalesce(expires_at <= now(), false) FROM {table} \
             WHERE template = $1 AND once_key = $2",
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
        // Use no bound parameters, because this runs outside a transaction. A pooler could
        // otherwise send the prepare and the execute to different backends.
        let text = format!(
            "SELECT function_name, parameters, path, answer, coalesce(expires_at <= now(), false) FROM {table} \
             WHERE template = {} AND once_key = {}",
            Text(&once.template),
            Text(&once.key),
        );
        raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?.first().map(Record::read).transpose()
    }

    async fn store_result(
        connection: &mut PgConnection,
        _: &str,
        once: &Once,
        answer: &str,
    ) -> sqlx::Result<()> {
        match once_result::store_after(connection, "", once, answer).await {
            Err(error) if pg::is(&error, &[pg::IN_FAILED_TRANSACTION]) => Ok(()),
            stored => stored?,
        }
    }

    async fn release_guard_and_store(
        connection: &mut PgConnection,
        _: &Identity,
        _: Option<Duration>,
        pending_result: &PendingResult,
    ) -> sqlx::Result<sqlx::Result<()>> {
        let PendingResult { once, table, answer } = pending_result;
        let release = format!("RELEASE SAVEPOINT {GUARD}; ");
        let stored = once_result::store_after(connection, &release, once, answer).await;
        if stored.as_ref().is_err_and(|error| pg::is(error, &[pg::NO_ACTIVE_TRANSACTION])) {
            // If the body has committed the record, none of its writes is left to roll back. The call
            // fails, but it is complete, so repeats get its result.
            let _ = once_result::update(connection, table, once, answer).await;
        }
        stored
    }

    async fn expire(connection: &mut PgConnection, table: &str, once: &Once) -> sqlx::Result<()> {
        // Delete the expired record, and turn sequential scans back on. They were turned off when
        // the record was found (see `PLANNER`). The user's function may now run, and its queries
        // need the normal setting.
        let text = format!(
            "WITH gone AS (DELETE FROM {table} WHERE template = $1 AND once_key = $2 AND expires_at <= now()) \
             SELECT set_config('enable_seqscan', NULL, true)"
        );
        query(AssertSqlSafe(text)).bind(&once.template).bind(&once.key).execute(connection).await.map(drop)
    }

    async fn clean_up_records(connection: &mut PgConnection, table: &str) -> sqlx::Result<u64> {
        // Use no bound parameters, because this runs outside a transaction. A pooler could
        // otherwise send the prepare and the execute to different backends.
        let text = format!(
            "DELETE FROM {table} o USING (SELECT template, once_key FROM {table} WHERE expires_at <= now() \
             ORDER BY expires_at LIMIT {BATCH} FOR UPDATE SKIP LOCKED) old \
             WHERE o.template = old.template AND o.once_key = old.once_key",
        );
        raw_sql(AssertSqlSafe(text)).execute(connection).await.map(|done| done.rows_affected())
    }

    async fn create_once_table(connection: &mut PgConnection, table: &str) -> sqlx::Result<()> {
        let text = Self::ONCE_TABLE.replace(&format!(" {ONCE_TABLE} ("), &format!(" {table} ("));
        raw_sql(AssertSqlSafe(text)).execute(connection).await.map(drop)
    }

    fn is_missing_once_table(error: &sqlx::Error) -> bool {
        Self::is_missing_table(error)
            && error.as_database_error().is_some_and(|error| error.message().contains("zklock_once"))
    }
}

/// Wraps the SQL statement `first` in a query that also inserts the record of the idempotency key,
/// provided that `first` returns a row. The row gains the columns of [`insert`], which are NULL unless the
/// key was new. `parameters` is the number of parameters that `first` uses.
fn claim_after(first: &str, parameters: usize, table: &str) -> String {
    let insert = insert(table, parameters, " FROM told");
    format!(
        "WITH told AS ({first}), claimed AS ({insert}) SELECT *, {PLANNER} FROM told LEFT JOIN claimed ON true"
    )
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

/// Returns the INSERT for the record. Its six parameters are numbered from `before + 1`. It returns the
/// column `is_first` and those of [`Inserted`].
///
/// A role without the UPDATE privilege could never remove the mark [`UNFINISHED`], so it writes none.
/// Such a role can still make calls that return `()`.
fn insert(table: &str, before: usize, from: &str) -> String {
    let [template, key, function, parameters, path, keep] = std::array::from_fn(|index| before + index + 1);
    let oid = format!("{}::regclass::oid", Literal(table));
    format!(
        "INSERT INTO {table} (template, once_key, function_name, parameters, path, answer, expires_at) \
         SELECT ${template}::text, ${key}::text, ${function}::text, ${parameters}::text, ${path}::text, \
         CASE WHEN has_column_privilege({oid}, 'answer', 'UPDATE') THEN '{UNFINISHED}' END, \
         now() + ${keep}::int8 * interval '1 microsecond'{from} ON CONFLICT DO NOTHING \
         RETURNING true AS is_first, {}",
        Inserted::columns(&oid)
    )
}

/// A result column that disables sequential scans if the idempotency key already has a record. The
/// call reads that record next, and at SERIALIZABLE a scan would conflict with every other write to
/// the table. The user's function does not run in that case, so the setting need not be reset.
const PLANNER: &str =
    "CASE WHEN is_first IS NULL THEN set_config('enable_seqscan', 'off', true) END AS planner";
