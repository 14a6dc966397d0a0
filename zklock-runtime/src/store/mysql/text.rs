//! What is said to the server. Each message begins with [`begin`] and gets its COMMIT from whoever sends it.
//!
//! Rows of all statements come back in one list: the first column tells which statement they are of.

use std::fmt::{Display, Write};

use sha2::{Digest, Sha256};
use uuid::Uuid;

use crate::{
    path::LockPath,
    store::sql::{
        kinds::{KIND, Rule},
        server::{Amendment, Beat, Exchange, Join, Session},
        text::{list, numbers},
    },
};

pub(super) const NOTHING: i64 = 0;
pub(super) const ALIVE: i64 = 1;
pub(super) const STANDING: i64 = 2;
pub(super) const PLACE: i64 = 3;
pub(super) const BEAT: i64 = 4;
pub(super) const RUN: i64 = 5;
pub(super) const PATH: i64 = 6;
pub(super) const FREE_PATH: i64 = 7;

/// Which server this is: another one after a fail-over.
pub(crate) const SERVER: &str = "CONCAT_WS(' ', @@hostname, @@port, @@server_id)";

/// Whatever the server and the role have as defaults. At this isolation each statement sees what was committed before it.
pub(super) fn begin() -> String {
    "SET SESSION innodb_lock_wait_timeout = 2; SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
     START TRANSACTION READ WRITE; "
        .to_owned()
}

/// Gives the ensemble's id. The new run is above the last one, and above all that were begun on a server that has lost them,
/// as far as clocks are right. One process at a time looks whether there is a run.
///
/// It waits for the end of the second in which the server was started: one that is started again within it would give the same short
/// ids. Servers that cannot pass over locked rows refuse the statement that does so.
pub(super) fn begin_run(text: &mut String, new: Uuid) {
    let _ = write!(
        text,
        "DO SLEEP(IF(UNIX_TIMESTAMP() = UUID_SHORT() >> 24 & 0xffffffff, 1 - MICROSECOND(NOW(6)) / 1e6, 0)); \
         INSERT INTO zklock_server (only_row, ensemble, run, server, started) VALUES (1, {}, 0, '', 0) \
         ON DUPLICATE KEY UPDATE run = run; \
         SELECT {NOTHING} FROM zklock_path WHERE path = '' FOR UPDATE SKIP LOCKED; \
         UPDATE zklock_server SET run = GREATEST(run + 1, UNIX_TIMESTAMP()), server = {SERVER}, \
         started = UUID_SHORT() >> 24 WHERE server <> {SERVER} OR started <> UUID_SHORT() >> 24; \
         SELECT {NOTHING}, ensemble FROM zklock_server; ",
        Hex(new.as_bytes())
    );
}

pub(super) fn open(text: &mut String, session: &Session) {
    let Session { id, lease, identity } = session;
    let _ = write!(
        text,
        "INSERT INTO zklock_session (id, beat, lease, identity) VALUES ({}, 0, {}, {}); ",
        Hex(id.as_bytes()),
        lease.as_millis(),
        Words(identity)
    );
}

/// With these `leaves`, which may be fewer than are wanted.
pub(super) fn exchange(text: &mut String, session: Uuid, exchange: &Exchange, leaves: &[i64]) {
    let Exchange { beat, joins, looks, census, .. } = exchange;
    let id = Hex(session.as_bytes());
    if let Some(beat) = beat {
        let _ = write!(
            text,
            "UPDATE zklock_session SET beat = {beat} WHERE id = {id} AND beat < {beat}; \
             SELECT {ALIVE} FROM zklock_session WHERE id = {id} AND beat = {beat}; "
        );
    }
    if !leaves.is_empty() {
        // The first one fails at once where the second would wait.
        let _ = write!(
            text,
            "SELECT {NOTHING}, COUNT(*) FROM {PLACES} WHERE session = {id} AND place IN ({leaves}) FOR UPDATE NOWAIT; ",
            leaves = numbers(leaves)
        );
        leave(text, session, leaves);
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
    if let Some(oldest) = census {
        let _ = write!(
            text,
            "SELECT {PLACE}, place FROM zklock_line WHERE session = {id} AND place >= {oldest}; \
             SELECT {BEAT}, id, beat, lease FROM zklock_session; "
        );
    }
}

/// Passes over the paths that a transaction has. Shared, so that those who look do not take each other for one. MariaDB skips what only
/// MySQL understands, and the other way round.
const PROBE: &str = "/*M! LOCK IN SHARE MODE */ /*!80000 FOR SHARE */ SKIP LOCKED";

/// By their numbers alone: with a small table the server would rather read it as a whole, and wait for rows of others.
const PLACES: &str = "zklock_line l FORCE INDEX (place)";

pub(super) fn leave(text: &mut String, session: Uuid, places: &[i64]) {
    let (id, places) = (Hex(session.as_bytes()), numbers(places));
    let _ = write!(text, "DELETE l FROM {PLACES} WHERE session = {id} AND place IN ({places}); ");
}

/// Which of the places nobody has locked.
pub(super) fn free(text: &mut String, session: Uuid, places: &[i64]) {
    let (id, places) = (Hex(session.as_bytes()), numbers(places));
    let _ = write!(
        text,
        "SELECT {PLACE}, place FROM {PLACES} WHERE session = {id} AND place IN ({places}) FOR UPDATE SKIP LOCKED; "
    );
}

/// Those who join a path wait for each other, since the order of tickets must be that of commits: they write the same row, which
/// has the last ticket. There is one for many paths, so that none has to be made and removed for each. The rows are written in
/// one order by all. On a cluster that lets two of them write, one fails at its COMMIT.
fn join(text: &mut String, session: Uuid, beat: i64, joins: &[Join]) {
    let mut buckets: Vec<u16> = joins.iter().map(|join| bucket(&join.path)).collect();
    buckets.sort_unstable();
    buckets.dedup();
    let count = joins.len();
    let _ = write!(
        text,
        "INSERT INTO zklock_ticket (bucket, last) VALUES {} ON DUPLICATE KEY UPDATE last = last + {count}; \
         INSERT INTO zklock_line (path, ticket, session, place, kind, caller) ",
        list(&buckets, |text, bucket| write!(text, "({bucket}, {count})")),
    );
    for (index, join) in joins.iter().enumerate() {
        let _ = write!(
            text,
            "{}SELECT {}, t.last - {}, s.id, {}, {}, {} FROM zklock_ticket t JOIN zklock_session s \
             WHERE t.bucket = {} AND s.id = {} AND s.beat = {beat}",
            if index == 0 { "" } else { " UNION ALL " },
            Hex(join.path.as_str().as_bytes()),
            count - 1 - index,
            join.place,
            join.kind.code(),
            Words(join.function),
            bucket(&join.path),
            Hex(session.as_bytes()),
        );
    }
    text.push_str("; ");
}

/// It is the turn of the first, if no transaction has the path. None can take it until this one has ended: whoever does so then
/// finds the place in the line. Short ids grow as long as a server runs, whatever is rolled back: their lower part is the
/// token's number, and their upper part tells one start of the server from others.
fn look(text: &mut String, session: Uuid, standing: &[(i64, &LockPath)], rule: &Rule) {
    let Rule { waits_for, disagrees } = rule;
    let _ = write!(
        text,
        "SELECT {RUN}, run, started FROM zklock_server WHERE server = {SERVER}; \
         SELECT {STANDING}, place, ticket, ahead, holder, CASE WHEN ahead IS NULL AND GET_LOCK({deciding}, 1) = 1 THEN UUID_SHORT() END, \
         theirs FROM (\
         SELECT l.place, l.ticket, l.path, {waits_for} ahead, {disagrees} theirs, \
         (SELECT CONCAT((SELECT identity FROM zklock_session WHERE id = f.session), ' in ', f.caller) FROM zklock_line f \
         WHERE f.path = l.path AND f.ticket < l.ticket ORDER BY f.ticket LIMIT 1) holder \
         FROM {PLACES} WHERE l.session = {} AND l.place IN ({places})) standing; \
         SELECT {PATH}, path FROM zklock_path WHERE path IN ({paths}); \
         SELECT {FREE_PATH}, path FROM zklock_path FORCE INDEX (PRIMARY) WHERE path IN ({paths}) {PROBE}; ",
        Hex(session.as_bytes()),
        deciding = deciding(&"(SELECT ensemble FROM zklock_server)", &"path"),
        places = list(standing, |text, (place, _)| write!(text, "{place}")),
        paths = list(standing, |text, (_, path)| write!(text, "{}", Hex(path.as_str().as_bytes()))),
    );
}

/// Their places go with them. One that beats at this moment has its row locked, and is passed over. Since nobody joins without a
/// beat, all places of one that does not are seen here.
pub(super) fn bury(text: &mut String, dead: &[Beat]) {
    for Beat { session, number, .. } in dead {
        let id = Hex(session.as_bytes());
        let _ = write!(
            text,
            "SET @zklock_dead = NULL; SELECT id INTO @zklock_dead FROM zklock_session \
             WHERE id = {id} AND beat = {number} FOR UPDATE SKIP LOCKED; \
             DELETE FROM zklock_session WHERE id = {id} AND id = @zklock_dead; "
        );
    }
}

pub(super) fn close(text: &mut String, session: Uuid) {
    let _ = write!(text, "DELETE FROM zklock_session WHERE id = {}; ", Hex(session.as_bytes()));
}

pub(super) fn amend(text: &mut String, session: Uuid, amendment: &Amendment) {
    let _ = match amendment {
        Amendment::Downgrade { place } => {
            let id = Hex(session.as_bytes());
            write!(text, "UPDATE {PLACES} SET kind = -1 WHERE session = {id} AND place = {place}; ")
        }
        Amendment::Permits { path, permits: Some(permits) } => write!(
            text,
            "INSERT INTO zklock_permits VALUES ({}, {permits}) ON DUPLICATE KEY UPDATE permits = {permits}; ",
            Hex(path.as_str().as_bytes())
        ),
        Amendment::Permits { path, permits: None } => {
            write!(text, "DELETE FROM zklock_permits WHERE path = {}; ", Hex(path.as_str().as_bytes()))
        }
    };
}

/// First the transaction that has the path. Whose it is cannot be seen.
pub(super) fn inspect(text: &mut String, path: &LockPath) {
    let _ = write!(
        text,
        "SELECT {PATH}, path FROM zklock_path WHERE path = {0}; \
         SELECT {FREE_PATH}, path FROM zklock_path WHERE path = {0} {PROBE}; \
         SELECT {NOTHING}, s.identity, l.caller, CONCAT('ticket ', l.ticket), \
         CAST(UNIX_TIMESTAMP(l.since) * 1000000 AS SIGNED), {KIND} \
         FROM zklock_line l JOIN zklock_session s ON s.id = l.session WHERE l.path = {0} \
         ORDER BY l.ticket LIMIT 1000; ",
        Hex(path.as_str().as_bytes())
    );
}

/// The name of the lock that whoever decides over a path has: a place in its line, or a transaction. It is a connection's, not a
/// transaction's, and all databases of a server share these names.
pub(crate) fn deciding(ensemble: &dyn Display, path: &dyn Display) -> String {
    format!("SHA2(CONCAT({ensemble}, {path}), 256)")
}

/// That others have the same number makes somebody wait, and nothing else.
fn bucket(path: &LockPath) -> u16 {
    let digest = Sha256::digest(path.as_str());
    u16::from_be_bytes([digest[0], digest[1]])
}

/// Bytes as a literal of which every character is known.
pub(super) struct Hex<'a>(pub(super) &'a [u8]);

impl std::fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("X'")?;
        for byte in self.0 {
            write!(f, "{byte:02x}")?;
        }
        f.write_str("'")
    }
}

/// Text that means the same whatever the settings of the server are, as long as the columns are.
struct Words<'a>(&'a str);

impl std::fmt::Display for Words<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let end = self.0.char_indices().nth(255).map_or(self.0.len(), |(end, _)| end);
        write!(f, "CONVERT({} USING utf8mb4)", Hex(&self.0.as_bytes()[..end]))
    }
}
