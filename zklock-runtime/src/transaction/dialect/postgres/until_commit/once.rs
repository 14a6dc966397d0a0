//! Claims an idempotency key in the caller's transaction.

use std::sync::Arc;

use super::{from_json, outside};
use crate::{
    error::code::pg,
    transaction::{
        Databases, DynTransaction, Once, Record, SqlError, UNFINISHED, clean_up_soon, tables::ONCE_TABLE,
    },
};

/// Returns the table's qualified name, because the body may change the search path.
/// The parameters of `same` arrive as a JSON value, because they may be absent.
const INSERT: &str = "INSERT INTO zklock_once (template, once_key, function_name, parameters, path, answer, expires_at) \
    VALUES ($1::text, $2::text, $3::text, $4::text::json #>> '{}', $5::text, $6::text, \
    now() + nullif($7::text, '')::int8 * interval '1 microsecond') ON CONFLICT DO NOTHING \
    RETURNING (pg_identify_object('pg_class'::regclass, tableoid, 0)).identity AS value";

/// Returns the record unless it has expired, and deletes it if it has.
const READ: &str = "WITH expired AS (DELETE FROM zklock_once WHERE template = $1::text AND once_key = $2::text \
    AND expires_at <= now()) SELECT json_build_array(function_name, parameters, path, answer)::text AS value \
    FROM zklock_once WHERE template = $1::text AND once_key = $2::text AND (expires_at <= now()) IS NOT TRUE";

/// A further try is needed if a record prevents the insert, and is then deleted.
const TRIES: usize = 8;

/// Inserts an unfinished record. Returns the name of its table, and the record of an earlier call if
/// there is one. This waits for any open transaction that has inserted the same key.
pub(crate) async fn claim(
    tx: &mut dyn DynTransaction,
    databases: &Databases,
    once: &Once,
) -> Result<(Arc<str>, Option<Record>), SqlError> {
    let table = Arc::from(ONCE_TABLE);
    if let Some(pool) = once.keep.and_then(|_| outside::pool_for_sweeps(databases)) {
        clean_up_soon(&pool, &table);
    }
    let Once { template, key, function, path, .. } = once;
    let parameters = serde_json::json!(once.parameters).to_string();
    let keep = once.keep.map(|keep| keep.as_micros().to_string()).unwrap_or_default();
    for _ in 0..TRIES {
        if let Some(qualified) =
            tx.query(INSERT, &[template, key, function, &parameters, path, UNFINISHED, &keep]).await?
        {
            return Ok((qualified.into(), None));
        }
        if let Some(record) = tx.query(READ, &[template, key]).await? {
            let (function, parameters, path, answer) = from_json(&record)?;
            return Ok((table, Some(Record { function, parameters, path, answer, is_expired: false })));
        }
    }
    let reason = "the record of the `once` key exists in `zklock_once`, but cannot be read; check the table's \
                  row security";
    Err(SqlError::new(Some(pg::INSUFFICIENT_PRIVILEGE.to_owned()), reason))
}
