//! Claims an idempotency key, and stores or looks up its result, in a transaction of any library.
//!
//! The result is stored by the same code as in zklock's own transactions. The claim has statements of its
//! own, because a `SqlTransaction` binds and returns only text. This claim also marks the record as
//! unfinished at once, because the caller can commit after the call has been dropped.

use std::sync::Arc;

use sqlx::{PgConnection, Row as _, raw_sql};

use super::{super::plans::FRESH_PLAN, from_json, outside, unexpected_reply};
use crate::{
    error::code::pg,
    transaction::{
        driver::records::Record,
        joined::sql_transaction::{DynTransaction, SqlError},
        once::{CLAIM_TRIES, UNFINISHED},
        once_key::Once,
        pool::{databases::Databases, tables::ONCE_TABLE},
    },
};

/// Inserts a key's record. The statement returns the table's qualified name and the current role, because the
/// body may change both. The parameters of `same` arrive as a JSON value, because they may be absent.
const INSERT: &str = "INSERT INTO zklock_once (template, once_key, function_name, parameters, path, answer, expires_at) \
    VALUES ($1::text, $2::text, $3::text, $4::text::json #>> '{}', $5::text, $6::text, \
    now() + nullif($7::text, '')::int8 * interval '1 microsecond') ON CONFLICT DO NOTHING \
    RETURNING json_build_array((pg_identify_object('pg_class'::regclass, tableoid, 0)).identity, \
    current_setting('role'))::text AS value";

/// Returns a statement that reads the record unless it has expired, and deletes it if it has.
fn read() -> String {
    let is_key = format!("template = $1::text AND once_key = $2::text AND {FRESH_PLAN}");
    format!(
        "WITH expired AS (DELETE FROM zklock_once WHERE {is_key} AND expires_at <= now()) \
         SELECT json_build_array(function_name, parameters, path, answer)::text AS value \
         FROM zklock_once WHERE {is_key} AND (expires_at <= now()) IS NOT TRUE"
    )
}

/// Inserts an unfinished record. Returns the name of its table, and the record of an earlier call if
/// there is one. This waits for any open transaction that has inserted the same key.
pub(crate) async fn claim(
    tx: &mut dyn DynTransaction,
    databases: &Databases,
    once: &Once,
) -> Result<(Arc<str>, Option<Record>), SqlError> {
    let table = Arc::from(ONCE_TABLE);
    if let Some(pool) = once.keep.and_then(|_| outside::pool_for_sweeps(databases)) {
        databases.pool_states().of(&pool).sweep_once_records(&pool, &table);
    }

    let Once { template, key, function, path, .. } = once;
    let parameters = serde_json::json!(once.parameters).to_string();
    let keep = once.keep.map(|keep| keep.as_micros().to_string()).unwrap_or_default();

    for _ in 0..CLAIM_TRIES {
        if let Some(claimed) =
            tx.query(INSERT, &[template, key, function, &parameters, path, UNFINISHED, &keep]).await?
        {
            let (qualified, role): (String, String) = from_json(&claimed)?;
            *once.role.lock() = role;
            return Ok((qualified.into(), None));
        }

        if let Some(record) = tx.query(&read(), &[template, key]).await? {
            return Ok((table, Some(decode(&record)?)));
        }
    }

    let reason = "the record of the `once` key exists in `zklock_once`, but cannot be read; check the table's \
                  row security";
    Err(SqlError::new(Some(pg::INSUFFICIENT_PRIVILEGE.to_owned()), reason))
}

fn decode(record: &str) -> Result<Record, SqlError> {
    let (function, parameters, path, answer) = from_json(record)?;
    Ok(Record { function, parameters, path, answer, is_expired: false })
}

/// Writes `answer` to the record of `once`. Returns `false` if no unfinished record was found.
pub(crate) async fn store(
    tx: &mut dyn DynTransaction,
    table: &str,
    once: &Once,
    answer: &str,
) -> Result<bool, SqlError> {
    let body_role = tx.query("SELECT current_setting($1::text) AS value", &["role"]).await?;
    super::super::once::store_as_claimed(tx, &body_role.ok_or_else(unexpected_reply)?, table, once, answer)
        .await
}

/// Returns the record of a finished call with the key `once`, without waiting for a running one. A
/// savepoint keeps a failed read from aborting the transaction. An error means that the savepoint has failed.
pub(crate) async fn look_up(
    tx: &mut dyn DynTransaction,
    table: &str,
    once: &Once,
) -> Result<Option<Record>, SqlError> {
    let text = format!(
        "SELECT json_build_array(function_name, parameters, path, answer)::text AS value FROM {table} \
         WHERE template = $1::text AND once_key = $2::text AND (expires_at <= now()) IS NOT TRUE \
         AND answer IS DISTINCT FROM '{UNFINISHED}' AND {FRESH_PLAN}"
    );

    tx.query("SAVEPOINT zklock_look_up", &[]).await?;
    // A migration may have locked the table. The rollback also restores the caller's `lock_timeout`.
    let found = match tx.query("SET LOCAL lock_timeout = '250ms'", &[]).await {
        Ok(_) => tx.query(&text, &[&once.template, &once.key]).await,
        failed => failed,
    };
    tx.query("ROLLBACK TO SAVEPOINT zklock_look_up", &[]).await?;
    tx.query("RELEASE SAVEPOINT zklock_look_up", &[]).await?;

    Ok(found.ok().flatten().and_then(|record| decode(&record).ok()))
}

/// Returns whether a read cannot change what the transaction's later statements see. `SHOW` takes no snapshot.
pub(crate) async fn reads_latest_data(connection: &mut PgConnection) -> Result<bool, SqlError> {
    let rows =
        raw_sql("SHOW transaction_isolation").fetch_all(connection).await.map_err(SqlError::from_sqlx)?;
    Ok(rows.first().is_some_and(|row| row.try_get(0).is_ok_and(|level: &str| level.starts_with("read "))))
}
