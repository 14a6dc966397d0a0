//! The first statement of a PostgreSQL transaction that does not call the function in `begin.sql`.
//! It advances the fence row, sets the time limits, and returns the identity of the server and the
//! transaction.

use std::sync::atomic::Ordering;

use sqlx::{AssertSqlSafe, PgConnection, Postgres, Row as _, postgres::PgArguments, query};

use super::{
    Identity, ServerInfo,
    limits::PendingLimits,
    once,
    plans::FRESH_PLAN,
    row_write::{self, PARAMETERS},
    schemas::{IS_SPLIT, lock_key},
};
use crate::transaction::{driver::records::Claimed, fence_row::Row, once_key::Once};

pub(super) type Query = sqlx::query::Query<'static, Postgres, PgArguments>;

/// The first two result columns. The server's start time is decoded in its wire format, a number of
/// microseconds.
const IDENTITY: &str = "pg_postmaster_start_time(), current_database()";

/// Advances `row`, if the transaction is fenced. The same statement claims the key `once` in the given table, which
/// saves a round trip.
pub(super) async fn enter(
    connection: &mut PgConnection,
    identity: &Identity,
    row: Option<&Row>,
    once: Option<(&str, &Once)>,
) -> sqlx::Result<Claimed> {
    let with_claim = |first: String, parameters| match once {
        Some((table, _)) => once::claim_after(&first, parameters, table),
        None => first,
    };
    let first = match row {
        Some(row) => row_write::bound(with_claim(update(identity, row), 8), row).bind(identity.key),
        None => query(AssertSqlSafe(with_claim(identify(identity), 2))),
    };
    let limits = identity.limits.lock().values.clone();
    let values = limits.into_iter().chain(once.into_iter().flat_map(|(_, once)| once::values(once)));
    let Some(reply) = values.fold(first, Query::bind).fetch_optional(connection).await? else {
        return Ok(Claimed::Refused);
    };

    let mut origin = ServerInfo {
        server: reply.try_get_unchecked(0)?,
        database: reply.try_get(1)?,
        ..ServerInfo::default()
    };
    if row.is_some() {
        let isolation = reply.try_get(4)?;
        identity.record_isolation(isolation);
        identity.lock_order.lock().record(isolation, reply.try_get(6)?);
        origin.xid = Some(reply.try_get(2)?);
        origin.table = Some(reply.try_get(3)?);
        origin.role = Some(reply.try_get(5)?).filter(|role: &String| role != "none");
    } else {
        identity.facts.lock().is_read_only = reply.try_get(2)?;
        identity.set_level(reply.try_get(3)?);
    }
    *identity.origin.lock() = Some(origin);

    // The limits are now set, so the UPDATE for each further path need not set them again.
    *identity.limits.lock() = PendingLimits::default();
    match once {
        Some((_, once)) => once::record_outcome(once, reply.try_get("value")?),
        None => Ok(Claimed::First),
    }
}

/// Returns the UPDATE that writes the holder's token to the fence row.
///
/// The UPDATE first takes the advisory lock that identifies this transaction. Another connection
/// can then find and abort the transaction while it waits for the row. A separate SELECT for this
/// lock would cost extra parsing and planning.
///
/// The UPDATE does not wait for the advisory lock. Only a connection that is aborting this
/// transaction could hold it.
fn update(identity: &Identity, row: &Row) -> String {
    let mut text = format!(
        "{} AND {FRESH_PLAN} \
         AND CASE WHEN pg_try_advisory_xact_lock($6) IS FALSE THEN false \
         WHEN {IS_SPLIT} THEN pg_advisory_xact_lock({}) IS NOT NULL ELSE true END \
         RETURNING {IDENTITY}, txid_current(), tableoid, current_setting('transaction_isolation'), current_setting('role'), \
         {IS_SPLIT}{}",
        row_write::update(&row.table, &PARAMETERS),
        lock_key("$1", "$2"),
        identity.limits.lock().columns(["$7", "$8"])
    );

    if identity.by_index.load(Ordering::Relaxed) {
        // Sequential scans were disabled after BEGIN, so that this UPDATE uses the index. Enable
        // them again for the queries of the user's function.
        text.push_str(", set_config('enable_seqscan', NULL, true)");
    }
    text
}

/// Returns the first statement of an unfenced transaction. Its two parameters are the time limits.
fn identify(identity: &Identity) -> String {
    format!(
        "SELECT {IDENTITY}, current_setting('transaction_read_only')::bool, \
         current_setting('transaction_isolation'){}",
        identity.limits.lock().columns(["$1", "$2"])
    )
}
