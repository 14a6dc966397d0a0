//! Stores locks in a separate SQLite file, as a server for the [queue engine](super::queue).
//!
//! `address` creates the store and locates the file, `connection` opens it, and `statements` builds
//! the SQL. SQLite allows one writer at a time, which keeps tickets in order (G1, G9). `process`
//! detects processes that have exited, so that their locks are freed without waiting for the
//! session timeout (G8).
//!
//! `tables.sql` defines these tables:
//!
//! - `zklock_server` has the ensemble id, the latest run of the tokens (see [`Token`]) and the last
//!   ticket.
//! - `zklock_session` has a row for each process.
//! - `zklock_line` has a row for each queue entry. A trigger deletes the entries of a deleted
//!   session, because they would block their paths forever. A foreign key would do that only on
//!   connections that enable foreign keys.
//! - `zklock_permits` has the stored numbers of permits.

mod link;
mod place;
mod process;
mod text;

use std::time::{Duration, SystemTime};

use sqlx::{
    Row, Sqlite as Db, SqlitePool,
    sqlite::{SqliteConnectOptions, SqliteRow},
};
use tokio::time::sleep;
use uuid::Uuid;

use self::{
    link::{Link, is_busy, primary},
    place::Place,
    process::has_ended,
};
use crate::{
    background::clock::Tick,
    error::{Cause, Error},
    kind::Kind,
    path::LockPath,
    store::{
        QueueEntry,
        queue::server::{Amendment, Answer, Beat, Exchange, Server, Session, Standing, Token, Turn},
        sql::{
            home::{Connect, Home},
            kinds,
        },
    },
    token::Ensemble,
};

impl Home for Db {
    const LOCK_TABLES: &'static str = TABLES;

    fn connect(pool: SqlitePool) -> Connect {
        let data = SqliteConnectOptions::clone(&pool.connect_options());
        let place = Place::beside(&data);
        Connect::to(|migrate| Sqlite { data, place, migrate })
    }
}

/// Returns the store for a database that was given by URL instead of by pool.
pub(super) fn connect(data: SqliteConnectOptions) -> Connect {
    let place = match Place::beside(&data) {
        Ok(Place::Memory(_)) if data.get_filename().as_os_str().as_encoded_bytes().starts_with(b"file:") => {
            Err("each who connects to \"sqlite::memory:\" has locks of its own; write \"memory:\"".to_owned())
        }
        place => place,
    };
    Connect::to(|migrate| Sqlite { data, place, migrate })
}

/// The SQL that creates the lock tables.
const TABLES: &str = "CREATE TABLE IF NOT EXISTS zklock_server (
    only_row integer PRIMARY KEY CHECK (only_row = 1),
    ensemble text NOT NULL,
    run integer NOT NULL,
    ticket integer NOT NULL
);
CREATE TABLE IF NOT EXISTS zklock_session (
    id text NOT NULL PRIMARY KEY,
    beat integer NOT NULL,
    lease integer NOT NULL,
    identity text NOT NULL,
    process text NOT NULL DEFAULT ''
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS zklock_line (
    path text NOT NULL,
    ticket integer NOT NULL,
    session text NOT NULL,
    place integer NOT NULL,
    kind integer NOT NULL DEFAULT 0,
    function text NOT NULL,
    since integer NOT NULL DEFAULT (CAST((julianday('now') - 2440587.5) * 86400000 AS integer)),
    PRIMARY KEY (path, ticket),
    UNIQUE (session, place)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS zklock_permits (
    path text NOT NULL PRIMARY KEY,
    permits integer NOT NULL
) WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS zklock_session_ends AFTER DELETE ON zklock_session BEGIN
    DELETE FROM zklock_line WHERE session = old.id;
END;";

/// The shortest and longest interval at which a waiting process polls the file for changes. The
/// interval grows with the time since this process last changed a queue.
const NEWS: [Duration; 2] = [Duration::from_millis(1), Duration::from_millis(30)];

/// The SQLite server of the queue engine.
///
/// Locks are granted in ticket order, so the ticket serves as the token's number, and a status
/// query neither writes nor waits. Only the start of a run is synced to disk. That is enough
/// because a machine crash ends all processes, and the next process to connect starts a new run.
#[derive(Clone, Debug)]
struct Sqlite {
    data: SqliteConnectOptions,
    /// The location of the lock database, or the reason why it cannot be determined.
    place: Result<Place, String>,
    migrate: bool,
}

impl Server for Sqlite {
    type Link = Link;
    type Error = sqlx::Error;

    fn address(&self) -> String {
        match &self.place {
            Ok(place) => format!("SQLite in {place}"),
            Err(_) => "SQLite".to_owned(),
        }
    }

    async fn connect(&self) -> Result<(Link, Ensemble), Error> {
        let asked = Tick::now();
        let place = self.place.clone().map_err(|reason| Error::Config { reason })?;
        let failed = |error: sqlx::Error| match primary(&error) {
            // The codes mean: `SQLITE_PERM`, `SQLITE_READONLY`, `SQLITE_CANTOPEN`, `SQLITE_AUTH`
            // and `SQLITE_NOTADB`.
            Some(3 | 8 | 14 | 23 | 26) => {
                Error::Refused { path: None, reason: format!("the locks in {place}: {error}") }
            }
            _ => Error::Unavailable {
                servers: self.address(),
                waited: asked.elapsed(),
                source: Some(Cause::new(error)),
            },
        };
        let mut link = match Link::open(&place, &self.data, self.migrate).await {
            Err(error) if !self.migrate && primary(&error) == Some(14) => return Err(missing(&place)),
            link => link.map_err(failed)?,
        };
        let is_shared = link.share().await.map_err(failed)?;
        if !is_shared {
            return Err(Error::Config {
                reason: format!(
                    "{place} is in a folder whose files processes cannot share in memory, as on a network; put the database on \
                     a local disk"
                ),
            });
        }
        let tables = "SELECT count(*) FROM sqlite_master WHERE name = 'zklock_session_ends'";
        if link.count(tables).await.map_err(failed)? == 0 {
            if !self.migrate {
                return Err(missing(&place));
            }
            link.create(TABLES).await.map_err(failed)?;
        }
        let ensemble = link.begin_run(&self.data).await.map_err(failed)?;
        Ok((link, ensemble))
    }

    async fn open(&self, link: &mut Link, session: &Session) -> sqlx::Result<()> {
        link.run(|| text::open(session)).await.map(drop)
    }

    async fn exchange(&self, link: &mut Link, session: Uuid, exchange: &Exchange) -> sqlx::Result<Answer> {
        let rows = link.run(|| text::exchange(session, exchange)).await?;
        if !(exchange.joins.is_empty() && exchange.leaves.is_empty()) {
            link.changed = Tick::now();
        }
        let mut answer = Answer { is_over: exchange.beat.is_some(), ..Answer::default() };
        for row in rows {
            match row.try_get::<i64, _>(0)? {
                text::VERSION => link.version = row.try_get(1)?,
                text::ALIVE => answer.is_over = false,
                text::STANDING => answer.standings.push(standing(&row, exchange)?),
                text::PLACE => answer.places.push(row.try_get(1)?),
                text::BEAT => {
                    let lease = Duration::from_millis(row.try_get::<i64, _>(3)?.unsigned_abs());
                    answer.beats.push(Beat {
                        session: uuid(row.try_get(1)?)?,
                        number: row.try_get(2)?,
                        // A process that has exited sends no more heartbeats, so its session can be
                        // expired immediately.
                        lease: if has_ended(row.try_get(4)?) { Duration::ZERO } else { lease },
                    });
                }
                _ => {}
            }
        }
        Ok(answer)
    }

    async fn bury(&self, link: &mut Link, dead: &[Beat]) -> sqlx::Result<()> {
        link.run(|| text::bury(dead)).await.map(drop)
    }

    async fn close(&self, link: &mut Link, session: Uuid) -> sqlx::Result<()> {
        link.run(|| text::close(session)).await.map(drop)
    }

    async fn amend(&self, link: &mut Link, session: Uuid, amendment: &Amendment) -> sqlx::Result<()> {
        link.run(|| text::amend(session, amendment)).await.map(drop)
    }

    async fn paths(&self, link: &mut Link) -> Option<Vec<String>> {
        let rows = link.run(|| sqlx::query("SELECT DISTINCT path FROM zklock_line")).await.ok()?;
        rows.iter().map(|row| row.try_get(0).ok()).collect()
    }

    async fn inspect(&self, link: &mut Link, path: &LockPath) -> sqlx::Result<Vec<(Kind, QueueEntry)>> {
        let rows = link.run(|| text::inspect(path)).await?;
        let mut entries = Vec::new();
        for row in rows {
            let since = Duration::from_millis(row.try_get::<i64, _>(3)?.unsigned_abs());
            let entry = QueueEntry {
                is_holder: false,
                identity: row.try_get(0)?,
                function: row.try_get(1)?,
                since: SystemTime::UNIX_EPOCH.checked_add(since),
                name: row.try_get(2)?,
            };
            entries.push((Kind::of_code(row.try_get(4)?), entry));
        }
        Ok(entries)
    }

    /// SQLite has no notifications, so this method polls the file's `data_version`, which is very
    /// cheap.
    async fn woken(&self, link: &mut Link, is_waiting: bool) -> sqlx::Result<Option<Standing>> {
        if !is_waiting {
            return std::future::pending().await;
        }
        let [soon, later] = NEWS;
        loop {
            sleep((link.changed.elapsed() / 8).clamp(soon, later)).await;
            if link.has_news().await? {
                return Ok(None);
            }
        }
    }

    fn is_passing(error: &sqlx::Error) -> bool {
        is_busy(error)
    }

    fn is_refusal(error: &sqlx::Error) -> bool {
        matches!(primary(error), Some(3 | 8 | 23))
    }
}

fn missing(place: &Place) -> Error {
    Error::Config {
        reason: format!(
            "the tables of the locks are missing in {place}; create them there once with:\n{TABLES}"
        ),
    }
}

fn uuid(text: &str) -> sqlx::Result<Uuid> {
    text.parse().map_err(|error: uuid::Error| sqlx::Error::Decode(error.into()))
}

fn standing(row: &SqliteRow, exchange: &Exchange) -> sqlx::Result<Standing> {
    let ticket: i64 = row.try_get(2)?;
    let turn = if let Some(ahead) = row.try_get(3)? {
        Turn::Behind { ahead, holder: row.try_get::<Option<String>, _>(4)?.unwrap_or_default() }
    } else {
        let run = u32::try_from(row.try_get::<i64, _>(5)?);
        let run = run.map_err(|error| sqlx::Error::Decode(error.into()))?;
        Turn::Granted(Token { run, number: ticket.unsigned_abs() })
    };
    let place = row.try_get(1)?;
    let turn = kinds::disagreement(exchange, place, row.try_get(6)?).unwrap_or(turn);
    Ok(Standing { place, ticket, turn })
}
