//! Advances a fence row inside a transaction that the call has joined.
//!
//! At SERIALIZABLE, a search of the fence table leaves a predicate lock on an index page or on the
//! whole table. Transactions on unrelated paths would then fail each other. At that level, this
//! module therefore writes with an upsert, which takes no predicate lock, and reads the floor row
//! (which has the minimum token for new rows) by its physical address, which locks only that row. The same
//! upsert creates a missing row at every level.

use std::time::Duration;

use sqlx::{AssertSqlSafe, PgConnection, PgPool, Postgres, Row as _, query_scalar};

use super::{
    Hints,
    fence::Text,
    floor::Floor,
    plans::FRESH_PLAN,
    row_write::{self, PARAMETERS, bound},
    schemas::{IS_SPLIT, lock_key},
};
use crate::transaction::{
    driver::fence_table::FenceTable,
    fence::{check_store, owner::claim_for_floor},
    fence_row::Row,
    pool::second_connection,
};

/// Writes the holder's token to its fence row. Returns `false` if the row is missing or rejects the
/// token. `pool` probably leads to the same database, and the lock times out after `remaining`.
pub(super) async fn advance(
    connection: &mut PgConnection,
    row: &Row,
    remaining: Option<Duration>,
    pool: Option<&PgPool>,
    hints: &Hints,
    may_insert: bool,
) -> sqlx::Result<bool> {
    let table = &row.table;
    let schemas = format!(
        "CASE WHEN {IS_SPLIT} THEN pg_advisory_xact_lock({}) IS NOT NULL ELSE true END",
        lock_key("$1", "$2")
    );

    // The server evaluates the condition on the isolation level before it searches the table.
    let update = row_write::update(table, &PARAMETERS);
    let update = format!("{update} AND NOT {IS_SERIALIZABLE} AND {schemas} AND {FRESH_PLAN} RETURNING 1");
    if bound(update, row).fetch_optional(&mut *connection).await?.is_some() {
        return Ok(true);
    }

    // The upsert would hide the reason for a rejection from a role that may not insert.
    if !may_insert
        && !query_scalar::<_, bool>(AssertSqlSafe(format!("SELECT {IS_SERIALIZABLE}")))
            .fetch_one(&mut *connection)
            .await?
    {
        return Ok(false);
    }

    // An updated row inherits the row lock of the upsert, so only a new row has no `xmax`.
    let upsert = row_write::upsert(table, &format!("WHERE {schemas}"));
    let upsert = format!("{upsert} RETURNING xmax = 0, {IS_SERIALIZABLE}");
    let Some(written) = bound(upsert, row).fetch_optional(&mut *connection).await? else { return Ok(false) };
    let is_new: bool = written.try_get(0)?;
    if !is_new {
        return Ok(true);
    }

    let last_seen = hints.floor_address.lock().clone();
    if let Some(address) = last_seen
        && is_above_floor(connection, row, &address).await?
    {
        return Ok(true);
    }

    let is_serializable: bool = written.try_get(1)?;
    if let Some(pool) = pool
        && is_serializable
        && let Some(address) = locate_floor(pool, row, remaining, hints).await
        && is_above_floor(connection, row, &address).await?
    {
        return Ok(true);
    }

    search_for_floor(connection, row, hints).await
}

/// Advances `row` if it exists and is not locked, and if neither SERIALIZABLE nor a second schema needs
/// the further steps of [`advance`].
pub(super) async fn advance_if_free(connection: &mut PgConnection, row: &Row) -> sqlx::Result<bool> {
    let table = &row.table;
    // Almost every joined call runs this statement, and `FRESH_PLAN` would double its cost. Its form makes even
    // a plan for a tiny table use the index. The planner expects 1,000 rows from the series, which it would have to
    // sort after a table scan. The upsert never inserts, and finds the locked row through the index as well.
    let free = format!(
        "FROM (SELECT path FROM {table} AS fence, generate_series(1, (SELECT 1)) \
         WHERE NOT {IS_SERIALIZABLE} AND NOT {IS_SPLIT} AND path BETWEEN $1 AND $1 \
         ORDER BY path LIMIT 1 FOR NO KEY UPDATE OF fence SKIP LOCKED) AS free"
    );
    let upsert = format!("{} RETURNING 1", row_write::upsert(table, &free));
    Ok(bound(upsert, row).fetch_optional(connection).await?.is_some())
}

const IS_SERIALIZABLE: &str = "(current_setting('transaction_isolation') = 'serializable')";

/// Returns `true` if the floor row is at `address`, and admits the token of `row`. If a sweep has raised
/// the floor since the snapshot, the server fails the transaction.
async fn is_above_floor(connection: &mut PgConnection, row: &Row, address: &str) -> sqlx::Result<bool> {
    Ok(Floor::read(connection, row, Some(address))
        .await?
        .is_some_and(|floor| floor.token[..] < row.token[..]))
}

/// Looks up the address of the floor row from outside the transaction.
async fn locate_floor(
    pool: &PgPool,
    row: &Row,
    remaining: Option<Duration>,
    hints: &Hints,
) -> Option<String> {
    let text = format!("SELECT ctid::text FROM {} WHERE path = {}", row.table, Text(&row.floor));
    let address: String = second_connection::fetch(pool, text, remaining).await?.first()?.try_get(0).ok()?;
    *hints.floor_address.lock() = Some(address.clone());
    Some(address)
}

/// Returns whether the floor row admits the token of the new `row`, and creates a missing floor row.
/// If the token is too low, the new row gets the floor's token, from which the caller learns the cause.
async fn search_for_floor(connection: &mut PgConnection, row: &Row, hints: &Hints) -> sqlx::Result<bool> {
    let Row { table, key, floor, ensemble, server_table, .. } = row;
    if Postgres::create_floor(connection, table, floor, ensemble).await? {
        check_store::<Postgres>(connection, server_table.as_deref(), ensemble).await?;
        claim_for_floor::<Postgres>(connection, row).await?;
    }

    let floor = Floor::read(connection, row, None).await?.ok_or(sqlx::Error::RowNotFound)?;
    *hints.floor_address.lock() = Some(floor.address.clone());
    if floor.token[..] < row.token[..] {
        return Ok(true);
    }
    floor.apply(connection, table, &[key]).await.map(|()| false)
}
