//! The PostgreSQL statements that maintain the fence table.

use std::{fmt, sync::atomic::Ordering};

use sqlx::{
    AssertSqlSafe, Connection as _, PgConnection, Postgres, Row as _, postgres::PgRow, query, raw_sql,
};

use super::{
    Identity, ON_PRIMARY, advance,
    floor::Floor,
    row_write,
    schemas::{IS_SPLIT, keys_of},
};
use crate::{
    store::postgres::statements::check_none_left,
    transaction::{
        driver::{
            fence_table::{FenceTable, Old},
            records::Claimed,
        },
        fence::{list::SHORT_LIST, next_page},
        fence_row::{CLOSED, FLOOR, Row, Stored},
        pool::tables::TABLE,
    },
};

/// The first statements of each message of a sweep, which deletes old rows. The statements of a message form
/// one transaction, which ends even after an error. Its time limits keep its snapshot from holding up VACUUM,
/// and the other settings make the planner use indexes and skip JIT compilation.
pub(super) const SWEEP_SETTINGS: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
    SET LOCAL lock_timeout = 50; SET LOCAL statement_timeout = 5000; SET LOCAL enable_seqscan = off; \
    SET LOCAL enable_bitmapscan = off; SET LOCAL jit = off";

impl FenceTable for Postgres {
    // Statements that run outside a transaction have no parameters. Parameters need a separate
    // prepare and execute, which a pooler could send to different backends.

    async fn create_floor(
        connection: &mut PgConnection,
        table: &str,
        floor: &str,
        ensemble: &[u8],
    ) -> sqlx::Result<bool> {
        let text = format!(
            "INSERT INTO {table} (path, ensemble, token, attempt, writer) VALUES ({}, {}, '', '', '') \
             ON CONFLICT (path) DO NOTHING",
            Text(floor),
            Bytes(ensemble),
        );
        raw_sql(AssertSqlSafe(text)).execute(connection).await.map(|done| done.rows_affected() == 1)
    }

    async fn check_row_security(connection: &mut PgConnection, table: &str) -> sqlx::Result<()> {
        let text = format!("SELECT WHERE row_security_active({})", Text(table));
        if raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?.is_empty() {
            return Ok(());
        }
        let reason = "row security keeps this role from writing its row in `zklock_fence`; add a policy for \
                      all rows and commands, or disable row security on that table";
        Err(sqlx::Error::Configuration(reason.into()))
    }

    async fn check_adopted(
        connection: &mut PgConnection,
        ensemble: &[u8],
        key: Option<&str>,
    ) -> sqlx::Result<()> {
        let ensemble = Bytes(ensemble);
        let closed = Bytes(&CLOSED);
        let skipped = match key {
            Some(key) => format!("path = {} AND (ensemble <> {ensemble} OR token = {closed})", Text(key)),
            // No row of this store may have the `CLOSED` token now, and all rows of other stores must
            // have it.
            None => format!("(ensemble = {ensemble}) = (token = {closed})"),
        };
        raw_sql(AssertSqlSafe(check_none_left(TABLE, &skipped))).execute(connection).await.map(drop)
    }

    async fn find_ensemble(connection: &mut PgConnection, ensemble: &[u8]) -> sqlx::Result<Option<String>> {
        // Search all schemas, because a hook or an earlier body may have removed the schema of the
        // lock tables from the search path.
        let text = "SELECT relnamespace::regnamespace::text || '.zklock_server' FROM pg_class \
                    WHERE relname = 'zklock_server' AND relkind = 'r' AND relpersistence <> 't' \
                    AND has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'SELECT') \
                    ORDER BY pg_table_is_visible(oid) DESC LIMIT 10";
        for row in raw_sql(text).fetch_all(&mut *connection).await? {
            let table: String = row.try_get(0)?;
            if Self::has_ensemble(connection, &table, ensemble).await? {
                return Ok(Some(table));
            }
        }
        Ok(None)
    }

    async fn has_ensemble(connection: &mut PgConnection, table: &str, ensemble: &[u8]) -> sqlx::Result<bool> {
        let rows = raw_sql(AssertSqlSafe(format!("{ON_PRIMARY}SELECT WHERE {}", stores(table, ensemble))))
            .fetch_all(connection);
        Ok(!rows.await?.is_empty())
    }

    async fn read_row(connection: &mut PgConnection, table: &str, key: &str) -> sqlx::Result<Option<Stored>> {
        let text = format!(
            "{ON_PRIMARY}SELECT encode(ensemble, 'hex'), encode(token, 'hex'), encode(attempt, 'hex'), encode(writer, 'hex') \
             FROM {table} WHERE path = {}",
            Text(key),
        );
        let found = raw_sql(AssertSqlSafe(text)).fetch_optional(connection).await?;
        let read = |row: PgRow| {
            let bytes = |column: usize| row.try_get::<&str, _>(column).and_then(from_hex);
            Ok(Stored { ensemble: bytes(0)?, token: bytes(1)?, attempt: bytes(2)?, writer: bytes(3)? })
        };
        found.map(read).transpose()
    }

    async fn create_rows(connection: &mut PgConnection, rows: &[&Row], is_sweep: bool) -> sqlx::Result<bool> {
        let Some(first) = rows.first() else { return Ok(false) };

        // Outside a transaction, lock the floor row during the copy, so that a sweep cannot raise its
        // token between the read and the insert. Inside a transaction, that lock would block sweeps until
        // the commit, so the token is checked after the insert instead (see `floor.rs`).
        let is_in_transaction = connection.is_in_transaction();
        let insert = insert_text(first, rows, if is_in_transaction { "" } else { "FOR SHARE" });
        let text = if is_sweep { format!("{SWEEP_SETTINGS}; {insert}") } else { insert };
        let inserted = raw_sql(AssertSqlSafe(text)).fetch_all(&mut *connection).await?;
        let Some(one) = inserted.first() else { return Ok(false) };

        if is_in_transaction {
            let floor = Floor::read(connection, first, None).await?.ok_or(sqlx::Error::RowNotFound)?;
            if floor.token != from_hex(one.try_get(1)?)? {
                let keys = inserted.iter().map(|row| row.try_get(0)).collect::<sqlx::Result<Vec<_>>>()?;
                floor.apply(connection, &first.table, &keys).await?;
            }
        }
        Ok(true)
    }

    async fn advance_rows(
        connection: &mut PgConnection,
        identity: Option<&Identity>,
        rows: &[&Row],
    ) -> sqlx::Result<Vec<bool>> {
        let Some(first) = rows.first() else { return Ok(Vec::new()) };
        // A limit would cost two more statements. If a row is locked, the call checks its rows before it begins again.
        let may_wait = identity.is_none_or(|identity| !identity.limits_row_wait.load(Ordering::Relaxed));
        if let Some(identity) = identity.filter(|_| may_wait && rows.len() <= SHORT_LIST) {
            return advance_each(connection, identity, rows).await;
        }

        // The transaction that has a row also has its advisory lock, so that lock needs the same limit as the row.
        let limit = if may_wait { "usual" } else { "'1'" };
        let mut text = format!(
            "SELECT -1, set_config('lock_timeout', {limit}, true), pg_advisory_xact_lock(key), \
             set_config('lock_timeout', usual, true) {}, \
             (SELECT current_setting('lock_timeout') AS usual OFFSET 0) setting WHERE {IS_SPLIT}; {}",
            keys_of(rows.iter().copied()),
            row_write::update_all(&first.table, rows, may_wait)
        );
        if identity.is_some_and(|identity| identity.by_index.load(Ordering::Relaxed)) {
            text = format!("SET LOCAL enable_seqscan = off; {text}; SET LOCAL enable_seqscan TO DEFAULT");
        }

        let returned = raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?;
        let advanced = returned.iter().map(|row| row.try_get(0)).collect::<sqlx::Result<Vec<i32>>>()?;
        Ok((0..).take(rows.len()).map(|index| advanced.contains(&index)).collect())
    }

    async fn old_rows(
        connection: &mut PgConnection,
        old: &Old<'_>,
        after: &str,
    ) -> sqlx::Result<Vec<(String, Option<Vec<u8>>)>> {
        let page = next_page(old.table, Text(after), &is_old(old), "encode(token, 'hex')");
        let rows = raw_sql(AssertSqlSafe(format!("{SWEEP_SETTINGS}; {page}"))).fetch_all(connection).await?;
        rows.iter()
            .map(|row| Ok((row.try_get(0)?, row.try_get::<Option<_>, _>(1)?.map(from_hex).transpose()?)))
            .collect()
    }

    async fn delete_rows(
        connection: &mut PgConnection,
        old: &Old<'_>,
        keys: &[String],
        highest: &[u8],
    ) -> sqlx::Result<u64> {
        let keys: Vec<_> = keys.iter().map(|key| Text(key).to_string()).collect();
        // Delete nothing unless the floor row, whose token new rows start with, has risen to
        // `highest`. Row security can make the UPDATE match no row, and a stale holder could then
        // create its fence row again.
        let floor = Text(&old.floor);
        let text = format!(
            "{SWEEP_SETTINGS}; \
             UPDATE {table} SET token = {highest}, updated_at = now() WHERE path = {floor} AND token < {highest}; \
             DELETE FROM {table} WHERE EXISTS (SELECT FROM {table} WHERE path = {floor} AND token >= {highest}) \
             AND path = ANY (ARRAY(SELECT path FROM {table} WHERE path IN ({}) \
             AND token <= {highest} AND {} FOR UPDATE SKIP LOCKED)) RETURNING 1",
            keys.join(", "),
            is_old(old),
            table = old.table,
            highest = Bytes(highest),
        );
        Ok(raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?.len() as u64)
    }

    async fn update_fence(
        connection: &mut PgConnection,
        update: &'static str,
        [a, b, c]: [&[u8]; 3],
    ) -> sqlx::Result<()> {
        raw_sql("BEGIN").execute(&mut *connection).await?;
        query(update).bind(a).bind(b).bind(c).execute(&mut *connection).await?;
        raw_sql("COMMIT").execute(connection).await.map(drop)
    }

    async fn adopt(
        connection: &mut PgConnection,
        floor: &str,
        ensemble: &[u8],
        key: Option<&str>,
    ) -> sqlx::Result<u64> {
        wait_for_new_rows(connection, ensemble, key).await?;
        raw_sql("BEGIN").execute(&mut *connection).await?;

        let adopted = query(
            "WITH floor AS (SELECT token FROM zklock_fence WHERE path = $1 FOR SHARE), \
             taken AS (SELECT f.path, f.ensemble, f.token FROM zklock_fence f \
                       WHERE f.ensemble <> $2 AND NOT starts_with(f.path, $3) \
                       AND ($4::text IS NULL OR f.path = $4) FOR UPDATE), \
             highest AS (SELECT DISTINCT ON (ensemble) ensemble, token FROM taken ORDER BY ensemble, token DESC), \
             lifted AS (INSERT INTO zklock_fence (path, ensemble, token, attempt, writer) \
                        SELECT $3 || encode(ensemble, 'hex'), ensemble, token, '', '' FROM highest \
                        ON CONFLICT (path) DO UPDATE SET \
                        token = greatest(zklock_fence.token, excluded.token), updated_at = now()) \
             UPDATE zklock_fence f SET ensemble = $2, token = floor.token, attempt = '', writer = '', \
             updated_at = now() FROM floor, taken WHERE f.path = taken.path",
        )
        .bind(floor)
        .bind(ensemble)
        .bind(FLOOR)
        .bind(key)
        .execute(&mut *connection)
        .await?;

        raw_sql("COMMIT").execute(connection).await?;
        Ok(adopted.rows_affected())
    }
}

/// Waits for the open transactions that have created a fence row under a lock store other than `ensemble`, because
/// an adoption cannot see such rows until they are committed. With a `key`, this waits only for that row.
async fn wait_for_new_rows(
    connection: &mut PgConnection,
    ensemble: &[u8],
    key: Option<&str>,
) -> sqlx::Result<()> {
    // A transaction that has created its row in `begin.sql` holds two advisory locks in shared
    // mode: one for the floor row of its lock store, and one for the new row.
    let lock = |path: &str| format!("hashtextextended({path}, 'zklock_fence'::regclass::oid::int8)");
    let floor = lock("path");
    let wait = match key {
        None => format!("pg_advisory_xact_lock({floor})"),
        Some(key) => format!(
            "CASE WHEN NOT pg_try_advisory_xact_lock({floor}) THEN pg_advisory_xact_lock({}) END",
            lock(&Text(key).to_string())
        ),
    };

    let text = format!(
        "SELECT {wait} FROM zklock_fence WHERE path LIKE '{FLOOR}%' AND ensemble <> {}",
        Bytes(ensemble)
    );
    raw_sql(AssertSqlSafe(text)).execute(connection).await.map(drop)
}

/// Advances `rows` with the statement for a single row, until one of them rejects its token.
async fn advance_each(
    connection: &mut PgConnection,
    identity: &Identity,
    rows: &[&Row],
) -> sqlx::Result<Vec<bool>> {
    let mut advanced = vec![false; rows.len()];
    for (index, row) in rows.iter().enumerate() {
        if identity.by_index.load(Ordering::Relaxed) {
            // The UPDATE of each fence row turns sequential scans back on when it finishes. Turn
            // them off again, so that the next UPDATE uses the index too.
            raw_sql("SET LOCAL enable_seqscan = off").execute(&mut *connection).await?;
        }
        if advance::enter(connection, identity, Some(row), None).await? == Claimed::Refused {
            break;
        }
        advanced[index] = true;
    }
    Ok(advanced)
}

/// Returns the INSERT for the missing ones of `rows`, which yields their keys and tokens. It reads the
/// floor row of `first` with the clause `locking`, unless no row is missing.
fn insert_text(first: &Row, rows: &[&Row], locking: &str) -> String {
    let Row { table, floor, ensemble, server_table, .. } = first;
    let keys: Vec<_> = rows.iter().map(|row| Text(&row.key).to_string()).collect();
    let guard = server_table.as_ref().map(|table| format!("WHERE {}", stores(table, ensemble)));
    format!(
        "WITH missing AS (SELECT wanted FROM unnest(ARRAY[{}]) wanted \
         WHERE NOT EXISTS (SELECT FROM {table} WHERE path = wanted)), \
         floor AS (SELECT token FROM {table} WHERE path = {} AND EXISTS (SELECT FROM missing) {locking}) \
         INSERT INTO {table} (path, ensemble, token, attempt, writer) \
         SELECT wanted, {}, token, '', '' FROM missing, floor {} ORDER BY wanted ON CONFLICT (path) DO NOTHING \
         RETURNING path, encode(token, 'hex')",
        keys.join(", "),
        Text(floor),
        Bytes(ensemble),
        guard.unwrap_or_default(),
    )
}

/// Returns an SQL condition that is true if the table `server_table` contains the lock store id
/// `ensemble`.
fn stores(server_table: &str, ensemble: &[u8]) -> String {
    format!("EXISTS (SELECT FROM {server_table} WHERE uuid_send(ensemble) = {})", Bytes(ensemble))
}

fn is_old(old: &Old<'_>) -> String {
    let ensemble = Bytes(&old.ensemble);
    let floor = Text(&old.floor);
    let age = old.age.as_micros();
    format!(
        "ensemble = {ensemble} AND path <> {floor} AND updated_at <= now() - {age} * interval '1 microsecond'"
    )
}

/// Formats bytes as a hex-encoded SQL expression, as `Text` does for strings. The value needs no
/// escaping, so the session's string settings cannot change its meaning.
pub(super) struct Bytes<'a>(pub(super) &'a [u8]);
pub(super) struct Text<'a>(pub(super) &'a str);

impl fmt::Display for Bytes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "decode('{}', 'hex')", hex::encode(self.0))
    }
}

impl fmt::Display for Text<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "convert_from({}, 'UTF8')", Bytes(self.0.as_bytes()))
    }
}

/// Decodes the output of PostgreSQL's `encode(.., 'hex')`.
pub(super) fn from_hex(text: &str) -> sqlx::Result<Vec<u8>> {
    hex::decode(text).map_err(|error| sqlx::Error::Decode(error.into()))
}
