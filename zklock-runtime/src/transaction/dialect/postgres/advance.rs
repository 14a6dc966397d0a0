//! The first statement of a PostgreSQL transaction that does not call the function in `begin.sql`.
//! It advances the fence row, sets the time limits, and returns the identity of the server and the
//! transaction.

use std::sync::atomic::Ordering;

use sqlx::{
    AssertSqlSafe, Postgres, Row as _,
    postgres::{PgArguments, PgRow},
    query,
};

use super::{
    Identity, ServerInfo,
    limits::PendingLimits,
    plans::FRESH_PLAN,
    row_write::{self, PARAMETERS},
    schemas::{IS_SPLIT, lock_key},
};
use crate::transaction::fence_row::Row;

pub(super) type Query = sqlx::query::Query<'static, Postgres, PgArguments>;

/// The first two result columns. The server's start time is decoded in its wire format, a number of
/// microseconds.
const IDENTITY: &str = "pg_postmaster_start_time(), current_database()";

/// Returns the UPDATE that writes the holder's token to the fence row.
///
/// The UPDATE first takes the advisory lock that identifies this transaction. Another connection
/// can then find and abort the transaction while it waits for the row. A separate SELECT for this
/// lock would cost extra parsing and planning.
///
/// The UPDATE does not wait for the advisory lock. Only a connection that is aborting this
/// transaction could hold it.
pub(super) fn text(identity: Option<&Identity>, row: &Row) -> String {
    let mut text = format!(
        "{} AND {FRESH_PLAN} \
         AND CASE WHEN pg_try_advisory_xact_lock($6) IS FALSE THEN false \
         WHEN {IS_SPLIT} THEN pg_advisory_xact_lock({}) IS NOT NULL ELSE true END \
         RETURNING {IDENTITY}, txid_current(), tableoid, current_setting('transaction_isolation'), current_setting('role'), \
         {IS_SPLIT}{}",
        row_write::update(&row.table, &PARAMETERS),
        lock_key("$1", "$2"),
        identity.map(|identity| identity.limits.lock().columns(["$7", "$8"])).unwrap_or_default()
    );

    if identity.is_some_and(|identity| identity.by_index.load(Ordering::Relaxed)) {
        // Sequential scans were disabled after BEGIN, so that this UPDATE uses the index. Enable
        // them again for the queries of the user's function.
        text.push_str(", set_config('enable_seqscan', NULL, true)");
    }
    text
}

/// Builds the query for `text`, and binds the eight parameters of the UPDATE that the [`text`]
/// function returns.
pub(super) fn bound(text: String, identity: Option<&Identity>, row: &Row) -> Query {
    // `identity` is `None` if the call has joined its caller's transaction. The time limits of that
    // transaction are then left unchanged.
    let [statement, idle] =
        identity.map(|identity| identity.limits.lock().values.clone()).unwrap_or_default();
    row_write::bound(text, row).bind(identity.map(|identity| identity.key)).bind(statement).bind(idle)
}

/// Records the result of the fence update in `identity`.
pub(super) fn record(identity: &Identity, advanced: &PgRow) -> sqlx::Result<()> {
    let isolation: &str = advanced.try_get(4)?;
    identity.record_isolation(isolation);
    identity.lock_order.lock().record(isolation, advanced.try_get(6)?);
    let role = Some(advanced.try_get::<&str, _>(5)?).filter(|role| *role != "none").map(str::to_owned);
    let origin = ServerInfo {
        xid: Some(advanced.try_get(2)?),
        table: Some(advanced.try_get(3)?),
        role,
        ..origin(advanced)?
    };
    conclude(identity, origin);
    Ok(())
}

/// Returns the first statement of an unfenced transaction. Its two parameters are the time limits.
pub(super) fn identify(identity: &Identity) -> String {
    format!(
        "SELECT {IDENTITY}, current_setting('transaction_read_only')::bool, \
         current_setting('transaction_isolation'){}",
        identity.limits.lock().columns(["$1", "$2"])
    )
}

/// Builds the query for `text`, and binds the two time limits of [`identify`].
pub(super) fn with_limits(text: String, identity: &Identity) -> Query {
    let [statement, idle] = identity.limits.lock().values.clone();
    query(AssertSqlSafe(text)).bind(statement).bind(idle)
}

/// Records the result of [`identify`] in `identity`.
pub(super) fn record_identity(identity: &Identity, told: &PgRow) -> sqlx::Result<()> {
    identity.is_read_only.store(told.try_get(2)?, Ordering::Relaxed);
    identity.set_level(told.try_get(3)?);
    conclude(identity, origin(told)?);
    Ok(())
}

fn origin(first: &PgRow) -> sqlx::Result<ServerInfo> {
    Ok(ServerInfo {
        server: first.try_get_unchecked(0)?,
        database: first.try_get(1)?,
        ..ServerInfo::default()
    })
}

fn conclude(identity: &Identity, origin: ServerInfo) {
    *identity.origin.lock() = Some(origin);
    // The first statement has now run, so clear the pending timeouts in `identity`. Otherwise the
    // UPDATE for each further locked path would set the timeouts again.
    *identity.limits.lock() = PendingLimits::default();
}
