//! What is said to the server. Each message begins with [`begin`] and gets its COMMIT from whoever sends it.
//!
//! Rows of all statements come back in one list: the first column tells which statement they are of.

use std::fmt::Write;

use uuid::Uuid;

use super::Keys;
use crate::{
    path::LockPath,
    store::sql::{
        kinds::KIND,
        server::{Amendment, Beat, Session},
        text::list,
    },
};

pub(super) const NOTHING: i32 = 0;
pub(super) const ALIVE: i32 = 1;
pub(super) const STANDING: i32 = 2;
pub(super) const PLACE: i32 = 3;
pub(super) const BEAT: i32 = 4;
pub(super) const REMOVED: i32 = 5;

/// When the server was started: another number for each one that can be behind an address, and after each start.
pub(crate) const STARTED: &str = "(date_part('epoch', pg_postmaster_start_time()) * 1000000)::int8";

/// The run of the tokens, if it goes on. It does not after a crash, which may take the last numbers back and leaves the server's
/// start as it was: then `zklock_run` is empty. Nor in a restored copy, where that table may be full: there the start differs.
pub(super) fn run() -> String {
    format!(
        "(SELECT run FROM zklock_run WHERE run = (SELECT run FROM zklock_server WHERE only_row) AND started = {STARTED})"
    )
}

/// Whatever the role and the database have as defaults.
///
/// The tables are so often empty when the server counts their rows that it would later read them as a whole, if that were not
/// turned off. Where there is no other way, as in a table of one row, that looks so expensive to the server that it would compile
/// the statement to machine code first, which takes a second. A bitmap scan would read rows that are long gone again and again.
pub(super) fn begin() -> String {
    "BEGIN ISOLATION LEVEL READ COMMITTED, READ WRITE; SET LOCAL synchronous_commit = on; \
     SET LOCAL lock_timeout = 2000; SET LOCAL enable_seqscan = off; \
     SET LOCAL enable_bitmapscan = off; SET LOCAL jit = off; SET LOCAL plan_cache_mode = force_generic_plan; "
        .to_owned()
}

/// Creates tables. Two that do so at once would fail on the server's own catalogue.
pub(super) fn create(text: &mut String, tables: &str) {
    let _ = write!(text, "SELECT {NOTHING}, pg_advisory_xact_lock(7811041735130238); {tables} ");
}

/// Gives the ensemble's id. The new run is above the last one, and above all that were begun on a server that has lost them,
/// as far as clocks are right. One process at a time looks whether there is a run.
pub(super) fn begin_run(text: &mut String, new: Uuid) {
    let _ = write!(
        text,
        "INSERT INTO zklock_server (ensemble, run) SELECT '{new}', 0 \
         WHERE NOT EXISTS (SELECT FROM zklock_server) ON CONFLICT DO NOTHING; \
         SELECT {NOTHING} FROM zklock_server FOR UPDATE; \
         UPDATE zklock_server SET run = greatest(run + 1, date_part('epoch', clock_timestamp())::int8) \
         WHERE {run} IS NULL; \
         DELETE FROM zklock_run WHERE {run} IS NULL; \
         INSERT INTO zklock_run SELECT run, {STARTED} FROM zklock_server WHERE {run} IS NULL; \
         SELECT {NOTHING}, ensemble::text FROM zklock_server; ",
        run = run()
    );
}

pub(super) fn check_locks(text: &mut String) {
    let _ = write!(
        text,
        "SELECT {NOTHING}, pg_advisory_xact_lock(hashtextextended('zklock', pg_backend_pid())); \
         SELECT {NOTHING}, EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()); "
    );
}

pub(super) fn open(text: &mut String, session: &Session) {
    let Session { id, lease, identity } = session;
    let _ = write!(
        text,
        "INSERT INTO zklock_session (id, beat, lease, identity) VALUES ('{id}', 0, {}, {}); ",
        lease.as_millis(),
        Quoted(identity)
    );
}

/// Before anything else of a transaction, so that nothing is missed that comes after it.
pub(super) fn listen(text: &mut String, session: Uuid) {
    let _ = write!(text, "LISTEN zklock_{}; ", session.simple());
}

/// Wakes who is next behind places that are `gone`; behind a permit so many as there are permits. The session `own` needs no waking.
pub(super) fn wake_next(gone: &str, own: Option<&str>) -> String {
    let own = own.map(|own| format!("WHERE next.session <> {own}")).unwrap_or_default();
    format!(
        "{gone} SELECT {NOTHING}, pg_notify('zklock_' || replace(next.session::text, '-', ''), '') FROM (\
         SELECT DISTINCT next.session FROM gone CROSS JOIN LATERAL (\
         SELECT l.session FROM zklock_line l WHERE l.path = gone.path AND l.ticket > gone.ticket \
         ORDER BY l.ticket LIMIT CASE WHEN gone.kind > 0 THEN gone.kind ELSE 1 END) next {own}) next"
    )
}

/// One that beats at this moment has its row locked, and is passed over. Since nobody joins without a beat, all places of one that
/// does not are seen here.
pub(super) fn bury(text: &mut String, dead: &[Beat]) {
    let dead =
        list(dead, |text, Beat { session, number, .. }| write!(text, "('{session}'::uuid, {number}::int8)"));
    let gone = format!(
        "WITH dead AS (SELECT id FROM zklock_session WHERE (id, beat) IN ({dead}) FOR UPDATE SKIP LOCKED), \
         ended AS (DELETE FROM zklock_session s USING dead WHERE s.id = dead.id), \
         gone AS (DELETE FROM zklock_line l USING dead WHERE l.session = dead.id RETURNING l.path, l.ticket, l.kind)"
    );
    let _ = write!(text, "{}; ", wake_next(&gone, None));
}

pub(super) fn close(text: &mut String, session: Uuid) {
    let gone = format!(
        "WITH ended AS (DELETE FROM zklock_session WHERE id = '{session}'), \
         gone AS (DELETE FROM zklock_line WHERE session = '{session}' RETURNING path, ticket, kind)"
    );
    let _ = write!(text, "{}; ", wake_next(&gone, Some(&format!("'{session}'"))));
}

pub(super) fn amend(text: &mut String, session: Uuid, amendment: &Amendment) {
    let _ = match amendment {
        Amendment::Downgrade { place } => {
            write!(text, "UPDATE zklock_line SET kind = -1 WHERE session = '{session}' AND place = {place}; ")
        }
        Amendment::Permits { path, permits: Some(permits) } => write!(
            text,
            "INSERT INTO zklock_permits VALUES ({}, {permits}) ON CONFLICT (path) DO UPDATE SET permits = {permits}; ",
            Quoted(path.as_str())
        ),
        Amendment::Permits { path, permits: None } => {
            write!(text, "DELETE FROM zklock_permits WHERE path = {}; ", Quoted(path.as_str()))
        }
    };
}

/// First the transaction that has the path, as far as we may see whose it is. One that only tries is gone in no time.
pub(super) fn inspect(text: &mut String, path: &LockPath) {
    let key = Keys::of(path).held.cast_unsigned();
    let (class, object, path) = (key >> 32, key & u64::from(u32::MAX), Quoted(path.as_str()));
    let _ = write!(
        text,
        "SELECT {NOTHING}, coalesce(nullif(application_name, ''), 'process ' || pid), NULL, 'transaction', \
         (date_part('epoch', xact_start) * 1000000)::int8, 0::int8 FROM pg_locks LEFT JOIN pg_stat_activity USING (pid) \
         WHERE locktype = 'advisory' AND mode = 'ExclusiveLock' AND granted AND pid <> pg_backend_pid() \
         AND classid::int8 = {class} AND objid::int8 = {object} AND objsubid = 1 \
         AND database = (SELECT oid FROM pg_database WHERE datname = current_database()); \
         SELECT {NOTHING}, s.identity, l.function, 'ticket ' || l.ticket, \
         (date_part('epoch', l.since) * 1000000)::int8, {KIND} \
         FROM zklock_line l JOIN zklock_session s ON s.id = l.session WHERE l.path = {path} \
         ORDER BY l.ticket LIMIT 1000; "
    );
}

/// Text that means the same whatever the server takes a backslash for.
pub(super) struct Quoted<'a>(pub(super) &'a str);

impl std::fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(" E'")?;
        for character in self.0.chars() {
            match character {
                '\'' => f.write_str("''")?,
                '\\' => f.write_str("\\\\")?,
                // No text of a database can hold it.
                '\0' => f.write_char('\u{fffd}')?,
                other => f.write_char(other)?,
            }
        }
        f.write_str("'")
    }
}
