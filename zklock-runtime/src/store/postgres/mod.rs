//! Stores locks in PostgreSQL tables, as a server for the [queue engine](super::queue).
//!
//! `location` finds or creates the tables, `connection` talks to the
//! server, and `statements`, `batch` and `prepared` build the SQL. Advisory locks serialize the
//! transactions that join a path (G1, G9), and `NOTIFY` wakes the next waiter. `holder` names the
//! holders of transaction locks, and frees the locks of holders whose session has expired (G8).
//! `signal` cancels statements and terminates backends.
//!
//! `tables.sql` defines these objects:
//!
//! - `zklock_server` has the ensemble id and the latest run of the tokens (see [`Token`]).
//! - `zklock_run` confirms that this run is still valid. The table is unlogged, so PostgreSQL
//!   empties it after a crash or a failover, and a new run keeps the tokens increasing (G2).
//! - `zklock_session` has a row for each process.
//! - `zklock_line` has a row for each queue entry. Deleting a session deletes its entries, because
//!   an entry without a session would block its path forever (G8).
//! - `zklock_permits` has the stored numbers of permits, and the sequence `zklock_ticket` issues
//!   tickets and token numbers. `zklock_permits` also has the rows of `break_note` and `job`.

mod admin;
mod batch;
mod break_note;
pub(crate) mod companions;
mod connection;
mod holder;
mod job;
mod location;
pub(crate) mod new_tables;
mod prepared;
pub(crate) mod signal;
pub(crate) mod statements;
#[cfg(test)]
mod tests;

use std::{
    any::TypeId,
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use sha2::{Digest, Sha256};
use sqlx::{
    FromRow, Pool, Postgres as Db, Row,
    postgres::{PgConnectOptions, PgRow},
};
use uuid::Uuid;

use self::connection::Connection;
pub(crate) use self::{break_note::transaction_key, holder::label};
use crate::{
    background::clock::Tick,
    boxed::outlined,
    error::{Cause, Error, code::pg},
    kind::Kind,
    path::LockPath,
    store::{
        QueueEntry,
        queue::server::{
            Amendment, AwaitedTurn, Batch, Connecting, EntryAhead, GrantState, Heartbeat, Inspected,
            LockConnection, Purpose, Reply, Server, SessionRow, Status, Survey, Surveyed, Token, Wakeup,
        },
        sql::{
            admin::time,
            home::{Connect, Home},
            kinds,
            options::Options,
        },
    },
    token::Ensemble,
};

/// The SQL that creates the lock tables.
const TABLES: &str = concat!(new_tables::with_safe_grants!(include_str!("tables.sql")), ";");

/// The PostgreSQL server of the queue engine.
///
/// Each transaction is sent as one message of the simple query protocol. A pooler therefore cannot
/// split it between two server connections, and a client that is paused cannot leave a transaction
/// open and block other clients.
struct Postgres {
    options: Options<Db>,
    migrate: bool,
    /// Whether the last connection found transactions to be read-only by default, which suggests
    /// that the database is about to move to another server.
    may_be_retired: AtomicBool,
    choice: OnceLock<location::Choice>,
}

/// How often the lock store reconnects if the server's transactions are read-only by default.
///
/// Operators set that default on the old server before they move a database. The lock store
/// overrides the default, so its writes keep succeeding on the old server. It must reconnect to
/// notice that the address now leads to a new server.
const RETIRED_LIFETIME: Duration = Duration::from_secs(2);

/// After more notifications than this, the driver checks all its waiters, in batches of a bounded size.
const MAX_WOKEN: usize = 32;

impl Postgres {
    fn new(options: Options<Db>, migrate: bool) -> Self {
        Self { options, migrate, may_be_retired: AtomicBool::new(false), choice: OnceLock::new() }
    }

    fn unavailable(&self, waited: Duration, source: Cause) -> Error {
        Error::unavailable(self.address(), waited, source)
    }
}

impl Home for Db {
    const LOCK_TABLES: &'static str = TABLES;

    fn connect(pool: Pool<Self>, migrate: bool) -> Connect {
        Connect::to(Postgres::new(Options::OfPool(pool), migrate))
    }
}

/// Returns the store for a database that was given by URL instead of by pool.
pub(super) fn connect(options: PgConnectOptions, migrate: bool) -> Connect {
    Connect::to(Postgres::new(Options::Own(Arc::new(options)), migrate))
}

impl Server for Postgres {
    type Connection = Connection;
    type Error = sqlx::Error;

    const SENDS_WAKEUPS: bool = true;
    const CAN_SKIP_WRITE: bool = true;
    const TRANSACTION_LOCK_DATABASE: Option<TypeId> = Some(TypeId::of::<Db>());

    fn address(&self) -> String {
        let options = self.options.now();
        let address = match options.get_socket() {
            Some(socket) => socket.display().to_string(),
            None => format!("{}:{}", options.get_host(), options.get_port()),
        };
        format!("PostgreSQL at {address}")
    }

    async fn connect(&self, connecting: Connecting) -> Result<(Connection, Ensemble), Error> {
        let asked = Tick::now();
        let unavailable = |error: sqlx::Error| self.unavailable(asked.elapsed(), Cause::new(error));
        let mut connection = self.open_connection().await.map_err(|error| match &error {
            _ if pg::is_login_rejected(&error) => Error::refused_by_database(&error),
            _ => self.options.mistake(&self.address(), &error).unwrap_or_else(|| unavailable(error)),
        })?;

        if connection.inventory.is_standby {
            return Err(self.unavailable(asked.elapsed(), Cause::read_only("the server is a standby")));
        }
        // A server that starts to offer TLS must not stop a running service.
        if connecting.purpose == Purpose::Start {
            self.check_encryption(&connection)?;
        }
        self.may_be_retired.store(connection.inventory.is_read_only_by_default, Ordering::Relaxed);

        // A batch has two statements that can be slow. Give each 40 % of the request's time limit,
        // so that the server aborts the batch before this process stops waiting for it.
        connection.statement_timeout = connecting.request_timeout * 2 / 5;
        self.prepare_tables(&mut connection, connecting).await?;

        // Decide whether this connection may generate a missing id for the lock store. The id may
        // be missing only because a dump is still being restored, and a new id would displace the
        // real one. A restore adds primary keys last. A reconnect therefore generates an id only if
        // the table has its primary key and a call is waiting.
        connection.may_create_ensemble =
            !connecting.is_idle && (connecting.purpose == Purpose::Start || connection.inventory.has_index);
        let ensemble = connection.begin_run().await.map_err(|error| match error {
            sqlx::Error::Database(_) if Self::is_refusal(&error) => {
                Error::refused(None, format!("cannot access the lock tables: {}", Cause::new(error)))
            }
            error => unavailable(error),
        })?;

        let Some(ensemble) = ensemble else {
            let cause = if connection.inventory.has_index {
                Cause::empty_tables()
            } else {
                Cause::answered(
                    "`zklock_server` is empty and has no primary key, so a dump is probably being loaded",
                )
            };
            return Err(self.unavailable(asked.elapsed(), cause));
        };
        connection.ensemble = ensemble;

        connection.check_locks().await.map_err(unavailable)?.then_some(()).ok_or_else(|| {
            Error::config(format!(
                "{} accepts advisory locks but does not enforce them, so two processes could hold the same \
                 lock; use PostgreSQL itself, or ZooKeeper (\"zk://host:port\")",
                self.address()
            ))
        })?;

        self.choice.get_or_init(|| connection.choice());
        if connecting.purpose == Purpose::Start {
            self.warn_about_setup(&connection).await;
        }
        Ok((connection, Ensemble::new(ensemble)))
    }

    fn connection_lifetime(&self) -> Option<Duration> {
        let lifetime = self.options.of_pool().get_max_lifetime();
        if self.may_be_retired.load(Ordering::Relaxed) {
            return Some(lifetime.map_or(RETIRED_LIFETIME, |lifetime| lifetime.min(RETIRED_LIFETIME)));
        }
        lifetime
    }

    async fn wakeup(&self, connection: &mut Connection, _: Option<AwaitedTurn>) -> sqlx::Result<Wakeup> {
        let first = outlined(connection.listener.try_recv()).await?;
        let mut notifications = vec![first.ok_or(io::Error::from(io::ErrorKind::ConnectionAborted))?];
        notifications.extend(std::iter::from_fn(|| connection.listener.next_buffered()));
        if notifications.len() > MAX_WOKEN {
            return Ok(Wakeup::AnyEntry);
        }

        // Any client may notify the channel, so a payload need not be an entry's id.
        let entries = notifications.iter().map(|notification| notification.payload().parse().ok());
        Ok(entries.collect::<Option<_>>().map_or(Wakeup::AnyEntry, Wakeup::Entries))
    }

    fn is_transient(error: &sqlx::Error) -> bool {
        pg::is_transient(error)
    }

    fn is_outage(error: &sqlx::Error) -> bool {
        // A missing table also counts as an outage, because reconnecting creates the table
        // or waits for a restore.
        pg::is_outage(error) || pg::is(error, &[pg::UNKNOWN_TABLE])
    }

    fn is_full(error: &sqlx::Error) -> bool {
        pg::is(error, &[pg::DISK_FULL])
    }

    fn is_refusal(error: &sqlx::Error) -> bool {
        pg::is(error, &[pg::INSUFFICIENT_PRIVILEGE])
    }
}

impl LockConnection for Connection {
    type Error = sqlx::Error;

    async fn open_session(&mut self, session: &SessionRow) -> sqlx::Result<()> {
        self.run(statements::begin() + &statements::open(session)).await.map(drop)
    }

    async fn send_batch(&mut self, session: Uuid, batch: &Batch) -> sqlx::Result<Reply> {
        let text = statements::begin() + &statements::limit(self.statement_timeout);
        self.listen(session).await?;
        let statements = batch::statements(session, batch, self);
        let rows = self.execute(text, &statements).await?;

        // A batch with a heartbeat reports an expired session unless an `ALIVE` row confirms it.
        let mut reply = Reply { is_expired: batch.heartbeat.is_some(), ..Reply::default() };
        let mut has_run = true;
        for row in rows {
            match row.try_get::<i32, _>(0)? {
                statements::ALIVE => reply.is_expired = false,
                statements::SKIPPED => _ = reply.skipped.insert(row.try_get(1)?),
                statements::STATUS => reply.statuses.push(status(&row, batch, &mut has_run)?),
                statements::REMOVED => {
                    // This semaphore request was deleted, because it declares a different number of
                    // permits than the others in its queue. An earlier statement of the batch may
                    // still have reported it as granted, if `set_permits` ran in between. Discard
                    // that grant, because the request no longer has a row.
                    let entry: i64 = row.try_get(1)?;
                    reply.statuses.retain(|status| {
                        status.entry != entry || !matches!(status.turn, GrantState::Granted(_))
                    });
                }
                statements::AHEAD => reply.ahead.entry(row.try_get(2)?).or_default().push(entry_ahead(&row)?),
                statements::ENTRY => reply.entries.push(row.try_get(1)?),
                statements::HEARTBEAT => reply.heartbeats.push(heartbeat(&row)?),
                // Make the driver reconnect. The new connection is then refused with the full reason.
                statements::UNDELETABLE => {
                    return Err(io::Error::other("row security prevents releases").into());
                }
                _ => {}
            }
        }

        // Fencing tokens start with a run number, which must increase after a server restart.
        // Behind a pooler, a restart does not close this connection, so start a new run here if the
        // old one is no longer valid. If the lock store's id has changed too, report the session as
        // expired, because other processes would not accept its tokens.
        if !has_run && self.begin_run().await? != Some(self.ensemble) {
            return Ok(Reply { is_expired: true, ..Reply::default() });
        }

        // This reads `pg_locks` too. A later status names an expired holder, once the front of its queue
        // has stopped changing.
        let is_blocked = reply.statuses.iter().any(|status| matches!(status.turn, GrantState::BlockedBy(_)));
        if is_blocked && !batch.may_omit_holders {
            self.terminate_expired_holders().await?;
        }
        Ok(reply)
    }

    async fn survey(&mut self) -> sqlx::Result<Survey> {
        let text = statements::begin() + &statements::survey();
        let mut survey = Survey::default();
        for row in self.run(text).await? {
            match row.try_get::<i32, _>(0)? {
                statements::CLOCK => survey.now = row.try_get(1)?,
                statements::HEARTBEAT => survey.sessions.push(Surveyed {
                    heartbeat: heartbeat(&row)?,
                    last_heard: row.try_get(2)?,
                    has_entries: row.try_get::<Option<i64>, _>(4)?.is_some(),
                }),
                _ => {}
            }
        }
        Ok(survey)
    }

    async fn end_session(&mut self, session: Uuid, heartbeat: Option<i64>) -> sqlx::Result<bool> {
        if let Some(heartbeat) = heartbeat {
            self.terminate_queued_holders(session, heartbeat).await?;
        }
        let text =
            statements::begin() + &statements::end_session(session, heartbeat, self.inventory.may_notify);
        let rows = self.run(text).await?;
        Ok(!rows.iter().any(|row| matches!(row.try_get::<i32, _>(0), Ok(statements::UNFINISHED))))
    }

    async fn remove_orphans(&mut self, path: &LockPath) -> sqlx::Result<()> {
        let text = statements::begin() + &statements::remove_orphans(path, self.inventory.may_notify);
        self.run(text).await.map(drop)
    }

    async fn amend(&mut self, session: Uuid, amendment: &Amendment) -> sqlx::Result<()> {
        self.run(statements::begin() + &statements::amend(session, amendment)).await.map(drop)
    }

    async fn paths(&mut self) -> Option<Vec<String>> {
        // Only the hourly sweep of old rows calls this method, so sweep the break notes too.
        break_note::remove_old(self).await;
        let rows = self.run(statements::begin() + "SELECT DISTINCT path FROM zklock_line; ").await.ok()?;
        rows.iter().map(|row| row.try_get(0).ok()).collect()
    }

    async fn inspect(&mut self, path: &LockPath) -> sqlx::Result<Vec<Inspected>> {
        let rows = self.run(statements::begin() + &statements::inspect(path)).await?;

        rows.iter().map(inspected).collect()
    }
}

fn inspected(row: &PgRow) -> sqlx::Result<Inspected> {
    let (_, identity, function, name, since, kind): (i32, _, _, _, _, _) = FromRow::from_row(row)?;
    let session = row.try_get::<Option<&str>, _>(6)?.and_then(|id| id.parse().ok());
    Ok((Kind::of_code(kind), session, QueueEntry::new(name, identity, function, time(since))))
}

fn entry_ahead(row: &PgRow) -> sqlx::Result<EntryAhead> {
    Ok(EntryAhead { session: uuid(row)?, ticket: row.try_get(3)?, kind: Kind::of_code(row.try_get(4)?) })
}

fn heartbeat(row: &PgRow) -> sqlx::Result<Heartbeat> {
    let lease = Duration::from_millis(row.try_get::<i64, _>(3)?.unsigned_abs());
    Ok(Heartbeat { session: uuid(row)?, number: row.try_get(2)?, lease })
}

fn uuid(row: &PgRow) -> sqlx::Result<Uuid> {
    row.try_get::<&str, _>(1)?.parse().map_err(|error: uuid::Error| sqlx::Error::Decode(error.into()))
}

fn status(row: &PgRow, batch: &Batch, has_run: &mut bool) -> sqlx::Result<Status> {
    let run: Option<i64> = row.try_get(6)?;
    *has_run &= run.is_some();
    let holder: Option<String> = row.try_get(4)?;
    let turn = match (row.try_get(3)?, row.try_get::<Option<i64>, _>(5)?, run) {
        (Some(ahead), _, _) => GrantState::Behind { ahead, holder: holder.unwrap_or_default() },
        (None, Some(number), Some(run)) => GrantState::Granted(token(run, number)?),
        (None, _, _) => holder.map_or(GrantState::Blocked, GrantState::BlockedBy),
    };
    let entry = row.try_get(1)?;
    let turn = kinds::disagreement(batch, entry, row.try_get(7)?).unwrap_or(turn);
    Ok(Status { entry, ticket: row.try_get(2)?, turn })
}

pub(crate) fn token(run: i64, number: i64) -> sqlx::Result<Token> {
    let run = u32::try_from(run).map_err(|error| sqlx::Error::Decode(error.into()))?;
    Ok(Token { run, number: number.unsigned_abs() })
}

/// The keys of the two advisory locks of a path. A hash collision with another path causes extra
/// waiting, but never a wrong grant.
pub(crate) struct Keys {
    /// The lock that a transaction holds while it adds an entry to the path's queue.
    joining: i64,
    /// The advisory lock that a transaction holds when it takes the path directly, without a queue
    /// entry.
    pub(crate) held: i64,
}

impl Keys {
    pub(crate) fn of(path: &LockPath) -> Self {
        let digest = Sha256::new().chain_update("zklock").chain_update(path.as_str()).finalize();
        let part = |at: usize| digest[at..at + 8].iter().fold(0, |key, byte| key << 8 | i64::from(*byte));
        Self { joining: part(0), held: part(8) }
    }
}
