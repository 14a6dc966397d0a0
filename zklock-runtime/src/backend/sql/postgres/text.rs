//! What is said to the server. Each message begins with [`begin`] and gets its COMMIT from whoever sends it.
//!
//! Rows of all statements come back in one list: the first column tells which statement they are of.

use std::fmt::Write;

use uuid::Uuid;

use super::Keys;
use crate::{
    backend::sql::{
        kinds::{self, KIND, Rule},
        server::{Amendment, Beat, Exchange, Join, Session},
        text::{list, numbers},
    },
    path::LockPath,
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
fn run() -> String {
    format!("(SELECT run FROM zklock_server JOIN zklock_run USING (run) WHERE started = {STARTED})")
}

/// Whatever the role and the database have as defaults.
///
/// The tables are so often empty when the server counts their rows that it would later read them as a whole, if that were not
/// turned off. Where there is no other way, as in a table of one row, that looks so expensive to the server that it would compile
/// the statement to machine code first, which takes a second. A bitmap scan would read rows that are long gone again and again.
pub(super) fn begin() -> String {
    "BEGIN ISOLATION LEVEL READ COMMITTED, READ WRITE; SET LOCAL synchronous_commit = on; \
     SET LOCAL lock_timeout = 2000; SET LOCAL enable_seqscan = off; \
     SET LOCAL enable_bitmapscan = off; SET LOCAL jit = off; "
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

pub(super) fn exchange(text: &mut String, session: Uuid, exchange: &Exchange) {
    let Exchange { beat, leaves, joins, looks, census } = exchange;
    if let Some(beat) = beat {
        let _ = write!(
            text,
            "UPDATE zklock_session SET beat = {beat} WHERE id = '{session}' AND beat < {beat} RETURNING {ALIVE}; "
        );
    }
    if !leaves.is_empty() {
        let gone = format!(
            "WITH free AS (SELECT path, ticket FROM zklock_line WHERE session = '{session}' AND place IN ({}) \
             FOR UPDATE SKIP LOCKED), gone AS (DELETE FROM zklock_line l USING free \
             WHERE l.path = free.path AND l.ticket = free.ticket RETURNING l.path, l.ticket, l.kind)",
            numbers(leaves)
        );
        leave(text, &gone, Some(session));
    }
    if let Some(beat) = beat
        && !joins.is_empty()
    {
        join(text, session, *beat, joins);
    }
    let standing = joins.iter().map(|join| (join.place, &join.path));
    let standing: Vec<_> = standing.chain(looks.iter().map(|look| (look.place, &look.path))).collect();
    let rule = Rule::of(exchange);
    if !standing.is_empty() {
        look(text, session, &standing, &rule);
    }
    for (places, refused) in
        [(kinds::tries(joins), &rule.waits_for), (kinds::permits(joins), &rule.disagrees)]
    {
        if !places.is_empty() {
            let _ = write!(
                text,
                "DELETE FROM zklock_line l WHERE session = '{session}' AND place IN ({}) AND {refused} IS NOT NULL \
                 RETURNING {REMOVED}, place; ",
                numbers(&places)
            );
        }
    }
    if let Some(oldest) = census {
        let _ = write!(
            text,
            "SELECT {PLACE}, place FROM zklock_line WHERE session = '{session}' AND place >= {oldest}; \
             SELECT {BEAT}, id::text, beat, lease FROM zklock_session; "
        );
    }
}

/// Those who join a path wait for each other, since the order of tickets must be that of commits. The locks are taken in one
/// order by all. A ticket is above those of its path even where the sequence has gone back, as after a move by logical replication,
/// which does not copy it.
fn join(text: &mut String, session: Uuid, beat: i64, joins: &[Join]) {
    let mut keys: Vec<i64> = joins.iter().map(|join| Keys::of(&join.path).joining).collect();
    keys.sort_unstable();
    keys.dedup();
    let before = joins.iter().map(|join| join.place - 1).min().unwrap_or_default();
    let _ = write!(
        text,
        "SELECT {NOTHING}, pg_advisory_xact_lock(key) FROM (VALUES {}) v(key); \
         INSERT INTO zklock_line (path, ticket, session, place, kind, function) \
         SELECT path, greatest(nextval('zklock_ticket'), place - {before} + coalesce((SELECT max(ticket) \
         FROM zklock_line l WHERE l.path = v.path), 0)), '{session}', place, kind, function FROM (\
         SELECT * FROM (VALUES {}) v(path, place, kind, function) \
         WHERE EXISTS (SELECT FROM zklock_session WHERE id = '{session}' AND beat = {beat}) ORDER BY place) v; ",
        list(&keys, |text, key| write!(text, "({key}::int8)")),
        list(joins, |text, Join { path, place, kind, function, .. }| {
            write!(text, "({}, {place}::int8, {}, {})", Quoted(path.as_str()), kind.code(), Quoted(function))
        })
    );
}

/// It is the turn of the first, if no transaction has the path. Its lock is tried, and kept until the end of this one: whoever
/// takes it next finds the place in the line.
fn look(text: &mut String, session: Uuid, standing: &[(i64, &LockPath)], rule: &Rule) {
    let Rule { waits_for, disagrees } = rule;
    let _ = write!(
        text,
        "SELECT {STANDING}, l.place, l.ticket, a.ticket, f.holder, \
         CASE WHEN a.ticket IS NULL THEN CASE WHEN pg_try_advisory_xact_lock_shared(v.key) \
         THEN nextval('zklock_ticket') END END, \
         {run}, ({disagrees})::int8 \
         FROM (VALUES {}) v(place, key) JOIN zklock_line l ON l.session = '{session}' AND l.place = v.place \
         LEFT JOIN LATERAL (SELECT {waits_for} AS ticket OFFSET 0) a ON true \
         LEFT JOIN LATERAL (SELECT s.identity || ' in ' || f.function AS holder FROM zklock_line f \
         JOIN zklock_session s ON s.id = f.session WHERE f.path = l.path AND f.ticket < l.ticket \
         ORDER BY f.ticket LIMIT 1) f ON true; ",
        list(standing, |text, (place, path)| write!(text, "({place}::int8, {}::int8)", Keys::of(path).held)),
        run = run()
    );
}

/// Wakes who is next behind places that are `gone`; behind a permit so many as there are permits. `own` needs no waking.
fn leave(text: &mut String, gone: &str, own: Option<Uuid>) {
    let own = own.map(|own| format!("WHERE next.session <> '{own}'")).unwrap_or_default();
    let _ = write!(
        text,
        "{gone} SELECT {NOTHING}, pg_notify('zklock_' || replace(next.session::text, '-', ''), '') FROM (\
         SELECT DISTINCT next.session FROM gone CROSS JOIN LATERAL (\
         SELECT l.session FROM zklock_line l WHERE l.path = gone.path AND l.ticket > gone.ticket \
         ORDER BY l.ticket LIMIT CASE WHEN gone.kind > 0 THEN gone.kind ELSE 1 END) next {own}) next; "
    );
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
    leave(text, &gone, None);
}

pub(super) fn close(text: &mut String, session: Uuid) {
    let gone = format!(
        "WITH ended AS (DELETE FROM zklock_session WHERE id = '{session}'), \
         gone AS (DELETE FROM zklock_line WHERE session = '{session}' RETURNING path, ticket, kind)"
    );
    leave(text, &gone, Some(session));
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
struct Quoted<'a>(&'a str);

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
