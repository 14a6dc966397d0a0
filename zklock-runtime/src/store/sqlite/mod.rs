//! Stores locks in a separate SQLite file, as a server for the [queue engine](super::queue).
//!
//! `address` creates the store and locates the file, `connection` opens it, and `statements` builds
//! the SQL. SQLite allows one writer at a time, which keeps tickets in order (G1, G9). `process`
//! detects processes that have exited, so that their locks are freed without waiting for the
//! session timeout (G8). `sharing` detects a second lock file for the same data.
//!
//! `tables.sql` defines these tables:
//!
//! - `zklock_server` has the ensemble id, the latest run of the tokens (see [`Token`]) and the last
//!   ticket.
//! - `zklock_session` has a row for each process.
//! - `zklock_line` has a row for each queue entry. A trigger deletes the entries of a deleted
//!   session, because they would block their paths forever. A foreign key would do that only on
//!   connections that enable foreign keys.
//! - `zklock_permits` has the stored numbers of permits, and the records of jobs.

mod address;
mod admin;
mod connection;
mod job;
mod process;
mod sharing;
mod statements;
#[cfg(test)]
mod tests;

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, SystemTime},
};

use sqlx::{
    FromRow, Row,
    sqlite::{SqliteConnectOptions, SqliteRow},
};
use tokio::time::sleep;
use uuid::Uuid;

pub(super) use self::address::connect;
use self::{address::Location, connection::Connection, process::has_ended};
use crate::{
    background::clock::Tick,
    error::{Cause, Error, client_fault::ClientFault, code::sqlite},
    kind::Kind,
    path::LockPath,
    store::{
        QueueEntry,
        queue::server::{
            Amendment, AwaitedTurn, Batch, Connecting, EntryAhead, GrantState, Heartbeat, Inspected,
            LockConnection, Purpose, Reply, Server, SessionRow, Status, Survey, Surveyed, Token, Wakeup,
        },
        sql::kinds,
        sqlite_access::check_sqlite_reader,
    },
    token::Ensemble,
};

/// The SQL that creates the lock tables.
const TABLES: &str = include_str!("tables.sql").trim_ascii_end();

/// The shortest and longest interval at which a waiting process polls the file for changes. The
/// interval grows with the time since this process last changed a queue, or saw one move.
const POLL_INTERVAL: [Duration; 2] = [Duration::from_millis(1), Duration::from_millis(30)];

/// The SQLite server of the queue engine.
///
/// A fencing token consists of a run, which grows whenever a process connects, and a number. The
/// number is the request's ticket, which orders the queue, so granting a lock needs no write. Only
/// the start of a run is synced to disk. That is enough because a machine crash ends all processes,
/// and the next process to connect starts a new run.
struct Sqlite {
    data: SqliteConnectOptions,
    /// The location of the lock database, or the reason why it cannot be determined.
    location: Result<Location, String>,
    migrate: bool,
    /// The highest run (the high-order part of a fencing token) that this process has seen. A
    /// reconnect starts a higher run, so tokens do not repeat even if an older copy of the lock
    /// file has been restored.
    highest_run: Arc<AtomicI64>,
}

impl Server for Sqlite {
    type Connection = Connection;
    type Error = sqlx::Error;

    const SENDS_WAKEUPS: bool = true;

    fn address(&self) -> String {
        match &self.location {
            Ok(location) => format!("SQLite in {location}"),
            Err(_) => "SQLite".to_owned(),
        }
    }

    /// Opens the lock file. A new file takes the store's id from the fence table of the application's
    /// database. A process that starts idle therefore leaves a missing file to its first call, because
    /// that database may be about to be restored.
    async fn connect(&self, connecting: Connecting) -> Result<(Connection, Ensemble), Error> {
        let asked = Tick::now();
        let location = self.location.clone().map_err(Error::config)?;
        if let Location::File(file) = &location {
            if connecting.purpose == Purpose::Start {
                if connecting.is_idle && self.migrate && !file.exists() {
                    return Err(Error::unavailable(self.address(), Duration::ZERO, Cause::empty_tables()));
                }
                sharing::check(file)?;
            }
            check_sqlite_reader(file)?;
        }

        let failed = |error: sqlx::Error| match sqlite::primary(&error) {
            Some(sqlite::PERM | sqlite::READONLY | sqlite::CANTOPEN | sqlite::AUTH | sqlite::NOTADB) => {
                let error = lack_of_descriptors().unwrap_or_else(|| with_advice(&error));
                Error::refused(None, format!("cannot access the lock file {location}: {error}"))
            }
            _ => Error::unavailable(self.address(), asked.elapsed(), Cause::new(error)),
        };
        let mut connection = match Connection::open(self, &location, self.migrate).await {
            Err(error) if !self.migrate && sqlite::primary(&error) == Some(sqlite::CANTOPEN) => {
                return Err(missing(&location));
            }
            connection => connection.map_err(failed)?,
        };

        let prepare = async {
            let has_wal = connection.enable_wal().await.map_err(failed)?;
            if !has_wal {
                return Err(Error::config(format!(
                    "{location} is on a file system that does not support SQLite's WAL mode, such as a network \
                     share; put the database on a local disk"
                )));
            }

            let objects = "SELECT count(*) FROM sqlite_master WHERE name IN \
                           ('zklock_server', 'zklock_session', 'zklock_line', 'zklock_permits', 'zklock_session_ends')";
            if connection.count(objects).await.map_err(failed)? < 5 {
                if !self.migrate {
                    return Err(missing(&location));
                }
                connection.create(TABLES).await.map_err(failed)?;
            }

            connection.begin_run(&self.data).await.map_err(failed)
        };

        match prepare.await {
            Ok(ensemble) => Ok((connection, ensemble)),
            Err(error) => {
                connection.close().await;
                Err(error)
            }
        }
    }

    /// SQLite has no notifications, so this method polls the file's `data_version`, which is very
    /// cheap. Every change of the file would wake every waiter, so those far from their turn start later.
    async fn wakeup(
        &self,
        connection: &mut Connection,
        awaited: Option<AwaitedTurn>,
    ) -> sqlx::Result<Wakeup> {
        let Some(awaited) = awaited else { return std::future::pending().await };
        let changed = connection.changed.max(awaited.last_change);
        let [soon, later] = POLL_INTERVAL;

        loop {
            let interval = (changed.elapsed() / 8).clamp(soon, later);
            sleep(interval.max(awaited.not_before.remaining())).await;
            if connection.has_changed().await? {
                return Ok(Wakeup::AnyEntry);
            }
        }
    }

    fn is_transient(error: &sqlx::Error) -> bool {
        sqlite::is_busy(error)
    }

    fn is_outage(error: &sqlx::Error) -> bool {
        // Treat a missing table as a temporary outage, because reconnecting creates the table
        // again.
        error.as_database_error().is_some_and(|error| error.message().contains("no such table"))
    }

    fn is_refusal(error: &sqlx::Error) -> bool {
        matches!(sqlite::primary(error), Some(sqlite::PERM | sqlite::READONLY | sqlite::AUTH))
    }
}

impl LockConnection for Connection {
    type Error = sqlx::Error;

    async fn open_session(&mut self, session: &SessionRow) -> sqlx::Result<()> {
        self.run(|| statements::open(session)).await.map(drop)
    }

    async fn send_batch(&mut self, session: Uuid, batch: &Batch) -> sqlx::Result<Reply> {
        let ensemble = self.ensemble;
        let rows = self.run(|| statements::batch(session, ensemble, batch)).await?;
        if !(batch.joins.is_empty() && batch.leaves.is_empty()) {
            self.changed = Tick::now();
        }

        // A batch with a heartbeat reports an expired session unless an `ALIVE` row confirms it.
        let mut reply = Reply { is_expired: batch.heartbeat.is_some(), ..Reply::default() };
        for row in rows {
            match row.try_get::<i64, _>(0)? {
                statements::VERSION => self.version = row.try_get(1)?,
                statements::ALIVE => reply.is_expired = false,
                statements::STATUS => {
                    // The column is NULL if the lock tables now belong to another lock store, for
                    // example after they were emptied. The session has then expired.
                    let Some(run) = row.try_get(5)? else {
                        return Ok(Reply { is_expired: true, ..Reply::default() });
                    };
                    self.highest_run.fetch_max(run, Ordering::Relaxed);
                    reply.statuses.push(status(&row, batch)?);
                }
                statements::AHEAD => reply.ahead.entry(row.try_get(2)?).or_default().push(entry_ahead(&row)?),
                statements::ENTRY => reply.entries.push(row.try_get(1)?),
                statements::HEARTBEAT => reply.heartbeats.push(heartbeat(&row)?),
                _ => {}
            }
        }
        Ok(reply)
    }

    async fn survey(&mut self) -> sqlx::Result<Survey> {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        let mut survey = Survey { now: i64::try_from(now).unwrap_or(0), sessions: Vec::new() };
        for row in self.run(statements::survey).await? {
            let last_heard = row.try_get(2)?;
            let has_entries = row.try_get(5)?;
            survey.sessions.push(Surveyed { heartbeat: heartbeat(&row)?, last_heard, has_entries });
        }
        Ok(survey)
    }

    async fn end_session(&mut self, session: Uuid, heartbeat: Option<i64>) -> sqlx::Result<bool> {
        Ok(self.run(|| statements::end_session(session, heartbeat)).await?.is_empty())
    }

    async fn remove_orphans(&mut self, path: &LockPath) -> sqlx::Result<()> {
        self.run(|| statements::remove_orphans(path)).await.map(drop)
    }

    async fn amend(&mut self, session: Uuid, amendment: &Amendment) -> sqlx::Result<()> {
        self.run(|| statements::amend(session, amendment)).await.map(drop)
    }

    async fn paths(&mut self) -> Option<Vec<String>> {
        let rows = self.run(|| sqlx::query("SELECT DISTINCT path FROM zklock_line")).await.ok()?;
        rows.iter().map(|row| row.try_get(0).ok()).collect()
    }

    async fn inspect(&mut self, path: &LockPath) -> sqlx::Result<Vec<Inspected>> {
        self.run(|| statements::inspect(path)).await?.iter().map(inspected).collect()
    }

    async fn disconnect(self) {
        self.close().await;
    }
}

fn with_advice(error: &sqlx::Error) -> String {
    if sqlite::primary(error) == Some(sqlite::READONLY) {
        format!(
            "{error}; this user must be able to write that file, its folder, and its `-wal` and `-shm` files"
        )
    } else {
        error.to_string()
    }
}

fn missing(location: &Location) -> Error {
    Error::config(format!(
        "the lock tables are missing in {location}; create them there once with:\n{TABLES}"
    ))
}

fn inspected(row: &SqliteRow) -> sqlx::Result<Inspected> {
    let (identity, function, name, millis, kind, session): (_, _, _, i64, _, _) = FromRow::from_row(row)?;
    let since = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(millis.unsigned_abs()));
    Ok((Kind::of_code(kind), uuid(session).ok(), QueueEntry::new(name, identity, function, since)))
}

fn entry_ahead(row: &SqliteRow) -> sqlx::Result<EntryAhead> {
    // A leftover row can have any text as its session, which must not fail the batch.
    let session = row.try_get(1).and_then(uuid).unwrap_or_default();
    Ok(EntryAhead { session, ticket: row.try_get(3)?, kind: Kind::of_code(row.try_get(4)?) })
}

fn heartbeat(row: &SqliteRow) -> sqlx::Result<Heartbeat> {
    let lease = Duration::from_millis(row.try_get::<i64, _>(3)?.unsigned_abs());
    Ok(Heartbeat {
        session: uuid(row.try_get(1)?)?,
        number: row.try_get(2)?,
        // A process that has exited sends no more heartbeats, so its session can be expired
        // immediately.
        lease: if has_ended(row.try_get(4)?) { Duration::ZERO } else { lease },
    })
}

fn uuid(text: &str) -> sqlx::Result<Uuid> {
    text.parse().map_err(|error: uuid::Error| sqlx::Error::Decode(error.into()))
}

fn status(row: &SqliteRow, batch: &Batch) -> sqlx::Result<Status> {
    let ticket: i64 = row.try_get(2)?;
    let turn = if let Some(ahead) = row.try_get(3)? {
        GrantState::Behind { ahead, holder: row.try_get::<Option<String>, _>(4)?.unwrap_or_default() }
    } else {
        let run = u32::try_from(row.try_get::<i64, _>(5)?);
        let run = run.map_err(|error| sqlx::Error::Decode(error.into()))?;
        GrantState::Granted(Token { run, number: ticket.unsigned_abs() })
    };
    let entry = row.try_get(1)?;
    let turn = kinds::disagreement(batch, entry, row.try_get(6)?).unwrap_or(turn);
    Ok(Status { entry, ticket, turn })
}

/// Returns the system's message if this process cannot open any file, which SQLite does not distinguish from
/// a missing permission. The check must not open the lock file, because closing it would drop SQLite's locks.
fn lack_of_descriptors() -> Option<String> {
    let message = std::fs::read_dir(".").err()?.to_string();
    (ClientFault::find(&message) == Some(ClientFault::Descriptors)).then_some(message)
}
