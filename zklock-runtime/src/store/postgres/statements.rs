//! Builds the SQL messages for PostgreSQL. Each message starts with [`begin`], and the connection
//! appends the COMMIT.
//!
//! The rows of all statements in a message arrive in one list, so the first column of each row is a
//! tag that identifies its statement.

use std::{fmt::Write, time::Duration};

use uuid::Uuid;

use super::{Keys, holder::HOLDERS};
use crate::{
    path::LockPath,
    store::sql::{
        MAX_REMOVED,
        kinds::KIND,
        server::{Amendment, ENDED, MAX_WATCHED, SessionRow},
    },
};

pub(super) const NOTHING: i32 = 0;
pub(super) const ALIVE: i32 = 1;
pub(super) const STATUS: i32 = 2;
pub(super) const ENTRY: i32 = 3;
pub(super) const HEARTBEAT: i32 = 4;
pub(super) const REMOVED: i32 = 5;
pub(super) const UNDELETABLE: i32 = 6;
pub(super) const AHEAD: i32 = 7;
pub(super) const SKIPPED: i32 = 8;
pub(super) const CLOCK: i32 = 20;
pub(super) const UNFINISHED: i32 = 21;

/// The server's start time in microseconds. It changes with every restart, and differs between the
/// servers that can be behind one address.
const STARTED: &str = "(date_part('epoch', pg_postmaster_start_time()) * 1000000)::int8";

/// Returns an SQL expression for a number that changes when the server restarts, the database is
/// copied, or the token sequence is recreated or restarted. The path of the sequence's file contains
/// the oid of the database and the file node.
///
/// The number is later combined with a transaction id by XOR. It is a hash, because a restore
/// changes both the path and the id only slightly, and the two changes could otherwise cancel out.
fn storage() -> String {
    format!("hashtextextended(pg_relation_filepath('zklock_ticket'), {STARTED})")
}

/// Returns a subquery for the current run, which is the high-order part of all fencing tokens. The
/// result is NULL if token numbers may have been lost since the run began, so that a new run is
/// needed. The subquery detects three cases:
///
/// - A crash empties the unlogged table `zklock_run`.
/// - A restart, or a copy on another server, changes the server's start time.
/// - A dump that is restored on the same server changes the `xmin` of every row. A second row,
///   stored under the negated run, records its original `xmin` for comparison.
///
/// The database function in `begin.sql` reads only the second row, which covers all three cases.
///
/// The manual of PostgreSQL 15 describes the first case under `UNLOGGED` in CREATE TABLE.
/// `g02_tokens_grow_after_the_server_lost_its_last_tickets` in `tests/servers/postgres/lock_store.rs`
/// imitates that case by emptying the table.
pub(super) fn current_run() -> String {
    format!(
        "(SELECT r.run FROM zklock_run r WHERE r.run = (SELECT run FROM zklock_server WHERE only_row) \
         AND r.started = {STARTED} \
         AND (SELECT m.started # m.xmin::text::int8 FROM zklock_run m WHERE m.run = -r.run) = {})",
        storage()
    )
}

/// Starts a transaction and overrides every default of the role or database that the statements
/// depend on.
///
/// Sequential scans are disabled because the tables are often empty when they are analyzed, and the
/// planner would then keep scanning them when they are full. That setting gives any unavoidable
/// sequential scan a huge estimated cost, which would trigger a second of JIT compilation, so JIT
/// is disabled too. Bitmap scans are disabled because they would read dead rows again and again.
pub(super) fn begin() -> String {
    "BEGIN ISOLATION LEVEL READ COMMITTED, READ WRITE; SET LOCAL synchronous_commit = on; \
     SET LOCAL statement_timeout = 10000; SET LOCAL enable_indexscan = on; SET LOCAL enable_tidscan = on; \
     SET LOCAL lock_timeout = 2000; SET LOCAL enable_seqscan = off; \
     SET LOCAL enable_bitmapscan = off; SET LOCAL jit = off; SET LOCAL plan_cache_mode = force_generic_plan; "
        .to_owned()
}

/// Starts a transaction that also works on a standby and for a role that may only read. The time limit ends
/// a query whose caller has given up.
pub(super) const BEGIN_READ: &str = "BEGIN ISOLATION LEVEL READ COMMITTED, READ ONLY; \
     SET LOCAL statement_timeout = 10000; SET LOCAL jit = off; ";

/// Limits the time of each further statement in the transaction.
pub(super) fn limit(limit: Duration) -> String {
    format!("SET LOCAL statement_timeout = {}; ", limit.as_millis())
}

/// Creates the tables under an advisory lock, because concurrent `CREATE TABLE` statements conflict
/// in the system catalog.
///
/// If some tables exist, `schema` must be their quoted schema. `IF NOT EXISTS` looks only at the
/// first schema of the search path, so it could otherwise create a second set that hides them.
pub(super) fn create(text: &mut String, schema: Option<&str>, tables: &str) {
    if let Some(schema) = schema {
        let _ = write!(text, "SET LOCAL search_path = {schema}; ");
    }
    let _ = write!(text, "SELECT {NOTHING}, pg_advisory_xact_lock(7811041735130238); {tables} ");
}

/// Stores `new` as the id of the lock store, unless the database already has an id.
pub(super) fn create_ensemble(new: Uuid) -> String {
    format!(
        "INSERT INTO zklock_server (ensemble, run) SELECT '{new}', 0 \
         WHERE NOT EXISTS (SELECT FROM zklock_server) ON CONFLICT DO NOTHING; "
    )
}

/// Writes the SQL that starts a new run if the current one is no longer valid, and selects the lock
/// store's id (its ensemble). The run is the high-order part of all fencing tokens. A row lock lets
/// only one process do this at a time.
///
/// The new run is higher than the stored one and at least the current Unix time. If the clocks are
/// right, it is therefore also higher than any run that the server has lost. Only a run that the
/// UPDATE has raised becomes valid, because tokens would otherwise repeat.
pub(super) fn begin_run() -> String {
    format!(
        "SELECT {NOTHING}, ensemble::text FROM zklock_server FOR UPDATE; \
         DELETE FROM zklock_run WHERE {run} IS NULL; \
         WITH raised AS (UPDATE zklock_server SET run = greatest(run + 1, date_part('epoch', clock_timestamp())::int8) \
         WHERE {run} IS NULL RETURNING run) \
         INSERT INTO zklock_run SELECT new.* FROM raised s, \
         LATERAL (VALUES (s.run, {STARTED}), (-s.run, (txid_current() & 4294967295) # {storage})) new; \
         SELECT {NOTHING}, ensemble::text FROM zklock_server; {check}",
        check = check_none_left("zklock_server", &format!("{} IS NULL", current_run())),
        run = current_run(),
        storage = storage()
    )
}

/// Some hosted databases hide `pg_proc`, so this statement finds the function by its name.
pub(super) fn check_locks() -> String {
    format!(
        "SELECT {NOTHING}, pg_advisory_xact_lock(hashtextextended('zklock', pg_backend_pid())); \
         SELECT {NOTHING}, EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()), \
         coalesce(has_function_privilege(to_regproc('pg_catalog.pg_stat_get_activity'), 'EXECUTE'), false); "
    )
}

pub(super) fn open(session: &SessionRow) -> String {
    let SessionRow { id, lease, identity } = session;
    format!(
        "INSERT INTO zklock_session (id, beat, lease, identity) VALUES ('{id}', 0, {}, {}); ",
        lease.as_millis(),
        Quoted(identity)
    )
}

/// Returns SQL that deletes lock requests and wakes the waiters behind them. `gone` is a CTE that
/// does the deleting. The appended query notifies the process that is next on each path, or as many
/// waiters as a semaphore has permits. The session `own` is skipped, because it checks its requests
/// anyway. The payload is the id of the process's next entry, or is empty if there are several.
///
/// Nothing is sent if the server's notification queue is half full, because a full queue would fail
/// the whole transaction, or if the role lacks the privilege (`may_notify`). Waiters then find out by
/// polling.
pub(super) fn wake_next(gone: &str, own: Option<&str>, may_notify: bool) -> String {
    if !may_notify {
        return format!("{gone} SELECT {NOTHING}, NULL WHERE false");
    }
    let own = own.map_or_default(|own| format!("WHERE next.session <> {own}"));
    format!(
        "{gone} SELECT {NOTHING}, CASE WHEN pg_notification_queue_usage() < 0.5 \
         THEN pg_notify('zklock_' || replace(next.session::text, '-', ''), next.payload) END FROM (\
         SELECT next.session, CASE WHEN count(*) = 1 THEN min(next.place)::text ELSE '' END AS payload \
         FROM gone CROSS JOIN LATERAL (SELECT l.session, l.place FROM zklock_line l WHERE l.path = gone.path AND l.ticket > gone.ticket \
         ORDER BY l.ticket LIMIT CASE WHEN gone.kind > 0 THEN gone.kind ELSE 1 END) next {own} GROUP BY next.session) next"
    )
}

/// Selects the server's time and the sessions of all processes. Each session comes with the id of
/// one of its lock requests, or NULL if it has none.
pub(super) fn survey() -> String {
    format!(
        "SELECT {CLOCK}, (date_part('epoch', clock_timestamp()) * 1000000)::int8; \
         SELECT {HEARTBEAT}, id::text, beat, lease, place FROM (SELECT id, beat, lease, \
         (SELECT place FROM zklock_line WHERE session = s.id LIMIT 1) AS place FROM zklock_session s OFFSET 0) s \
         ORDER BY place IS NULL, beat LIMIT {MAX_WATCHED}; "
    )
}

/// Marks a session as ended, and deletes up to `MAX_REMOVED` of its lock requests. No new request
/// can slip in. A process adds requests only together with a heartbeat, which must lock the
/// session row that is locked here.
pub(super) fn end_session(session: Uuid, heartbeat: Option<i64>, may_notify: bool) -> String {
    let id = format!("'{session}'");
    let unchanged =
        heartbeat.map_or_else(String::new, |beat| format!("AND beat = {beat} FOR UPDATE SKIP LOCKED"));
    let ended = format!("FROM zklock_session WHERE id = {id} AND beat = {ENDED}");
    let gone = format!(
        "WITH gone AS (DELETE FROM zklock_line WHERE ctid = ANY (ARRAY(SELECT ctid FROM zklock_line \
         WHERE session = {id} AND EXISTS (SELECT {ended}) LIMIT {MAX_REMOVED})) RETURNING path, ticket, kind)"
    );
    format!(
        "UPDATE zklock_session SET beat = {ENDED} WHERE id = (SELECT id FROM zklock_session WHERE id = {id} {unchanged}); \
         {}; DELETE {ended} AND NOT EXISTS (SELECT FROM zklock_line WHERE session = {id}); \
         SELECT {UNFINISHED} {ended}; ",
        wake_next(&gone, Some(&id), may_notify)
    )
}

pub(super) fn remove_orphans(path: &LockPath, may_notify: bool) -> String {
    let gone = format!(
        "WITH gone AS (DELETE FROM zklock_line WHERE ctid = ANY (ARRAY(SELECT ctid FROM zklock_line l WHERE path = {} \
         AND NOT EXISTS (SELECT FROM zklock_session WHERE id = l.session) \
         LIMIT {MAX_REMOVED} FOR UPDATE SKIP LOCKED)) RETURNING path, ticket, kind)",
        Quoted(path.as_str())
    );
    format!("{}; ", wake_next(&gone, None, may_notify))
}

pub(super) fn amend(session: Uuid, amendment: &Amendment) -> String {
    match amendment {
        Amendment::Downgrade { entry } => {
            let own = format!("session = '{session}' AND place = {entry}");
            let check = check_none_left("zklock_line", &format!("{own} AND kind <> -1"));
            format!("UPDATE zklock_line SET kind = -1 WHERE {own}; {check}")
        }
        Amendment::Permits { path, permits: Some(permits) } => format!(
            "INSERT INTO zklock_permits VALUES ({}, {permits}) ON CONFLICT (path) DO UPDATE SET permits = {permits}; ",
            Quoted(path.as_str())
        ),
        Amendment::Permits { path, permits: None } => {
            let stored = format!("path = {}", Quoted(path.as_str()));
            format!(
                "DELETE FROM zklock_permits WHERE {stored}; {}",
                check_none_left("zklock_permits", &stored)
            )
        }
    }
}

/// Returns SQL that fails if row security applies to `table`, and a visible row still meets `condition`.
/// Row security makes UPDATE and DELETE skip rows silently, and a row count of zero can also mean that
/// there was nothing to do. The SQL returns no rows, and must come last in its transaction.
///
/// With `row_security` off, the server refuses any query to which a policy applies, and names the table.
pub(crate) fn check_none_left(table: &str, condition: &str) -> String {
    format!(
        "SELECT WHERE CASE WHEN row_security_active('{table}') AND EXISTS (SELECT FROM {table} WHERE {condition}) \
         THEN set_config('row_security', 'off', true) IS NULL END; SELECT FROM {table} LIMIT 0; "
    )
}

/// Selects the transaction that holds `path` directly, if there is one, and then the requests in
/// the path's queue. Details of that transaction appear only as far as this role may see them.
pub(super) fn inspect(path: &LockPath) -> String {
    let key = Keys::of(path).held;
    let path = Quoted(path.as_str());
    format!(
        "SELECT {NOTHING}, identity, function, 'transaction', (date_part('epoch', since) * 1000000)::int8, 0::int8, NULL \
         FROM ({HOLDERS}) holders WHERE key = {key}; \
         SELECT {NOTHING}, s.identity, l.function, 'ticket ' || l.ticket::text, \
         (date_part('epoch', l.since) * 1000000)::int8, {KIND}, l.session::text \
         FROM zklock_line l JOIN zklock_session s ON s.id = l.session WHERE l.path = {path} \
         ORDER BY l.ticket LIMIT 1000; "
    )
}

/// Formats text as an escape string literal, which has the same meaning under every
/// `standard_conforming_strings` setting.
pub(crate) struct Quoted<'a>(pub(crate) &'a str);

impl std::fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // PostgreSQL text cannot contain NUL.
        let escaped = self.0.replace('\\', "\\\\").replace('\'', "''").replace('\0', "\u{fffd}");
        write!(f, " E'{escaped}'")
    }
}
