//! Stores locks in PostgreSQL tables, as a server for the [queue engine](super::queue).
//!
//! `address` creates the store, `connection` talks to the server, and `statements`, `batch` and
//! `prepared` build the SQL. Advisory locks serialize the transactions that join a path (G1, G9),
//! and `NOTIFY` wakes the next waiter.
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
//!   tickets and token numbers.

mod exchange;
mod prepared;
mod text;

use std::{
    any::TypeId,
    io,
    sync::Arc,
    time::{Duration, SystemTime},
};

use sha2::{Digest, Sha256};
use sqlx::{
    AssertSqlSafe, ConnectOptions, PgPool, Postgres as Db, Row,
    pool::PoolOptions,
    postgres::{PgConnectOptions, PgListener, PgRow},
    raw_sql,
};
use tokio::time::sleep;
use uuid::Uuid;

use self::prepared::{Prepared, Statement};
pub(crate) use self::text::STARTED;
use crate::{
    background::clock::Tick,
    error::{Cause, Error},
    kind::Kind,
    path::LockPath,
    store::{
        QueueEntry,
        queue::server::{Amendment, Answer, Beat, Exchange, Server, Session, Standing, Token, Turn},
        sql::{
            home::{Connect, Home, Options},
            kinds,
        },
    },
    token::Ensemble,
};

impl Home for Db {
    const LOCK_TABLES: &'static str = TABLES;

    fn connect(pool: PgPool) -> Connect {
        Connect::to(|migrate| Postgres { options: Options::OfPool(pool), migrate })
    }
}

/// Returns the store for a database that was given by URL instead of by pool.
pub(super) fn connect(options: PgConnectOptions) -> Connect {
    Connect::to(|migrate| Postgres { options: Options::Own(Arc::new(options)), migrate })
}

/// The SQL that creates the lock tables.
const TABLES: &str = r#"CREATE TABLE IF NOT EXISTS zklock_server (
    only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    ensemble uuid NOT NULL,
    run bigint NOT NULL
);
CREATE UNLOGGED TABLE IF NOT EXISTS zklock_run (
    run bigint PRIMARY KEY,
    started bigint NOT NULL
);
CREATE TABLE IF NOT EXISTS zklock_session (
    id uuid PRIMARY KEY,
    beat bigint NOT NULL,
    lease bigint NOT NULL,
    identity text NOT NULL
) WITH (fillfactor = 30);
CREATE TABLE IF NOT EXISTS zklock_line (
    path text COLLATE "C" NOT NULL,
    ticket bigint NOT NULL,
    session uuid NOT NULL REFERENCES zklock_session ON DELETE CASCADE,
    place bigint NOT NULL,
    kind bigint NOT NULL DEFAULT 0,
    function text NOT NULL,
    since timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (path, ticket),
    UNIQUE (session, place)
);
CREATE TABLE IF NOT EXISTS zklock_permits (
    path text COLLATE "C" PRIMARY KEY,
    permits bigint NOT NULL
);
CREATE SEQUENCE IF NOT EXISTS zklock_ticket;"#;

/// The PostgreSQL server of the queue engine.
///
/// Each transaction is sent as one message of the simple query protocol. A pooler therefore cannot
/// split it between two server connections, and a client that is paused cannot leave a transaction
/// open and block other clients.
#[derive(Clone, Debug)]
pub(super) struct Postgres {
    options: Options<Db>,
    migrate: bool,
}

/// The dedicated connection, which also receives the notifications for this session.
pub(super) struct Link {
    listener: PgListener,
    /// The session on whose channel the connection listens.
    listens_for: Option<Uuid>,
    prepared: Prepared,
}

impl Server for Postgres {
    type Link = Link;
    type Error = sqlx::Error;

    fn takes() -> Option<TypeId> {
        Some(TypeId::of::<Db>())
    }

    fn address(&self) -> String {
        let options = self.options.now();
        let place = match options.get_socket() {
            Some(socket) => socket.display().to_string(),
            None => format!("{}:{}", options.get_host(), options.get_port()),
        };
        format!("PostgreSQL at {place}")
    }

    async fn connect(&self) -> Result<(Link, Ensemble), Error> {
        let asked = Tick::now();
        let unavailable = |error: sqlx::Error| Error::Unavailable {
            servers: self.address(),
            waited: asked.elapsed(),
            source: Some(Cause::new(error)),
        };
        let mut link = self.link().await.map_err(|error| match &error {
            // The login was rejected (class 28), or the database does not exist (3D000).
            sqlx::Error::Database(refused)
                if refused.code().is_some_and(|code| code.starts_with("28") || code == "3D000") =>
            {
                Error::Refused { path: None, reason: error.to_string() }
            }
            _ => unavailable(error),
        })?;
        let ensemble = match link.begin_run().await {
            Err(error) if code(&error).as_deref() == Some("42P01") => {
                self.create_tables(&mut link).await?;
                link.begin_run().await
            }
            outcome => outcome,
        };
        let ensemble = ensemble.map_err(|error| match error {
            sqlx::Error::Database(_) if Self::is_refusal(&error) => {
                Error::Refused { path: None, reason: format!("the tables of the locks: {error}") }
            }
            error => unavailable(error),
        })?;
        link.check_locks().await.map_err(unavailable)?.then_some(()).ok_or_else(|| Error::Config {
            reason: format!(
                "{} takes advisory locks and does not keep them, so that two processes could hold one lock; use \
                 PostgreSQL itself, or ZooKeeper (\"zk://host:port\")",
                self.address()
            ),
        })?;
        Ok((link, ensemble))
    }

    async fn open(&self, link: &mut Link, session: &Session) -> sqlx::Result<()> {
        let mut text = text::begin();
        text::open(&mut text, session);
        link.run(text).await.map(drop)
    }

    async fn exchange(&self, link: &mut Link, session: Uuid, exchange: &Exchange) -> sqlx::Result<Answer> {
        let mut text = text::begin();
        let listens = link.listens_for == Some(session);
        if !listens {
            text::listen(&mut text, session);
        }
        let rows = link.execute(text, &exchange::statements(session, exchange)).await?;
        link.listens_for = Some(session);
        let mut answer = Answer { is_over: exchange.beat.is_some(), ..Answer::default() };
        let mut has_run = true;
        for row in rows {
            match row.try_get::<i32, _>(0)? {
                text::ALIVE => answer.is_over = false,
                text::STANDING => answer.standings.push(standing(&row, exchange, &mut has_run)?),
                text::REMOVED => {
                    // The batch deleted this entry for disagreeing on the number of permits. If the
                    // stored number changed between the two statements, the status query may have
                    // granted the entry. Discard that grant, because the entry no longer has a row.
                    let place: i64 = row.try_get(1)?;
                    answer.standings.retain(|standing| {
                        standing.place != place || !matches!(standing.turn, Turn::Granted(_))
                    });
                }
                text::PLACE => answer.places.push(row.try_get(1)?),
                text::BEAT => answer.beats.push(Beat {
                    session: uuid(&row)?,
                    number: row.try_get(2)?,
                    lease: Duration::from_millis(row.try_get::<i64, _>(3)?.unsigned_abs()),
                }),
                _ => {}
            }
        }
        if !has_run {
            // The run is no longer valid, so start a new one. Behind a pooler, the server can
            // restart or change while this connection stays open.
            link.begin_run().await?;
        }
        Ok(answer)
    }

    async fn bury(&self, link: &mut Link, dead: &[Beat]) -> sqlx::Result<()> {
        let mut text = text::begin();
        text::bury(&mut text, dead);
        link.run(text).await.map(drop)
    }

    async fn close(&self, link: &mut Link, session: Uuid) -> sqlx::Result<()> {
        let mut text = text::begin();
        text::close(&mut text, session);
        link.run(text).await.map(drop)
    }

    async fn amend(&self, link: &mut Link, session: Uuid, amendment: &Amendment) -> sqlx::Result<()> {
        let mut text = text::begin();
        text::amend(&mut text, session, amendment);
        link.run(text).await.map(drop)
    }

    async fn paths(&self, link: &mut Link) -> Option<Vec<String>> {
        let rows = link.run(text::begin() + "SELECT DISTINCT path FROM zklock_line; ").await.ok()?;
        rows.iter().map(|row| row.try_get(0).ok()).collect()
    }

    async fn inspect(&self, link: &mut Link, path: &LockPath) -> sqlx::Result<Vec<(Kind, QueueEntry)>> {
        let mut text = text::begin();
        text::inspect(&mut text, path);
        let rows = link.run(text).await?;
        let mut entries = Vec::new();
        for row in rows {
            let since: Option<i64> = row.try_get(4)?;
            let entry = QueueEntry {
                is_holder: false,
                identity: row.try_get(1)?,
                function: row.try_get(2)?,
                since: since
                    .map(|since| SystemTime::UNIX_EPOCH + Duration::from_micros(since.unsigned_abs())),
                name: row.try_get(3)?,
            };
            entries.push((Kind::of_code(row.try_get(5)?), entry));
        }
        Ok(entries)
    }

    async fn woken(&self, link: &mut Link, _: bool) -> sqlx::Result<Option<Standing>> {
        match link.listener.try_recv().await? {
            Some(_) => {
                // Discard the other buffered notifications, because one status query covers them
                // all.
                while link.listener.next_buffered().is_some() {}
                Ok(None)
            }
            None => Err(io::Error::from(io::ErrorKind::ConnectionAborted).into()),
        }
    }

    fn is_passing(error: &sqlx::Error) -> bool {
        // The codes mean: serialization failure, deadlock, lock timeout, statement timeout, and no
        // shared memory left for locks.
        code(error).is_some_and(|code| ["40001", "40P01", "55P03", "57014", "53200"].contains(&&*code))
    }

    fn is_refusal(error: &sqlx::Error) -> bool {
        code(error).is_some_and(|code| code == "42501")
    }
}

impl Postgres {
    async fn link(&self) -> sqlx::Result<Link> {
        // sqlx delivers notifications only to a `PgListener`, which can get its connection only
        // from a pool. Create a private pool with one connection.
        let pool = PoolOptions::new()
            .max_connections(1)
            .max_lifetime(None)
            .idle_timeout(None)
            .test_before_acquire(false)
            .connect_lazy_with(PgConnectOptions::clone(&self.options.now()));
        // A pool silently retries when the connection is refused. If connecting takes longer than
        // 500 ms, connect directly as well to learn the real error.
        let why = async {
            sleep(Duration::from_millis(500)).await;
            match self.options.now().connect().await {
                Ok(connection) => {
                    drop(connection);
                    std::future::pending().await
                }
                Err(error) => error,
            }
        };
        let mut listener = tokio::select! {
            listener = PgListener::connect_with(&pool) => listener?,
            error = why => return Err(error),
        };
        listener.ignore_pool_close_event(true);
        listener.eager_reconnect(false);
        Ok(Link { listener, listens_for: None, prepared: Prepared::default() })
    }

    async fn create_tables(&self, link: &mut Link) -> Result<(), Error> {
        let missing = |why: &str| Error::Config {
            reason: format!("the tables of the locks are missing{why}; create them once with:\n{TABLES}"),
        };
        if !self.migrate {
            return Err(missing(""));
        }
        let mut text = text::begin();
        text::create(&mut text, TABLES);
        match link.run(text).await {
            Ok(_) => Ok(()),
            Err(error) if code(&error).is_some_and(|code| code == "42501" || code == "3F000") => {
                Err(missing(&format!(" and may not be created ({error})")))
            }
            Err(error) => Err(Error::Backend { path: None, source: Cause::new(error) }),
        }
    }
}

impl Link {
    /// Appends COMMIT to `text` and sends the whole transaction as one message.
    async fn run(&mut self, text: String) -> sqlx::Result<Vec<PgRow>> {
        let ran = raw_sql(AssertSqlSafe(text + "COMMIT")).fetch_all(&mut self.listener).await;
        if let Err(sqlx::Error::Database(_)) = &ran {
            // After an error the server skips the rest of the message, including the COMMIT, so the
            // transaction is still open.
            raw_sql("ROLLBACK").execute(&mut self.listener).await?;
        }
        ran
    }

    /// Runs `text` followed by `statements` as one transaction, preparing new statements first.
    async fn execute(&mut self, text: String, statements: &[Statement]) -> sqlx::Result<Vec<PgRow>> {
        let new = self.prepared.prepare(statements);
        if !new.is_empty() {
            match self.run(text::begin() + &new).await {
                Err(sqlx::Error::Database(_)) => self.prepared.give_up(),
                prepared => drop(prepared?),
            }
        }
        match self.run(self.prepared.execute(text.clone(), statements)).await {
            // The prepared statement does not exist, which means that a pooler switched server
            // connections. The transaction was rolled back, so send it again with the full
            // statements.
            Err(error) if code(&error).as_deref() == Some("26000") => {
                self.prepared.give_up();
                self.run(self.prepared.execute(text, statements)).await
            }
            rows => rows,
        }
    }

    /// Returns the ensemble that issues the tokens. Starts a new run if the server has restarted or
    /// failed over since the last run began.
    async fn begin_run(&mut self) -> sqlx::Result<Ensemble> {
        let mut text = text::begin();
        text::begin_run(&mut text, Uuid::new_v4());
        let rows = self.run(text).await?;
        rows.last().ok_or(sqlx::Error::RowNotFound).and_then(uuid).map(Ensemble::new)
    }

    /// Returns whether advisory locks work. Some PostgreSQL-compatible servers accept the functions
    /// without locking anything.
    async fn check_locks(&mut self) -> sqlx::Result<bool> {
        let mut text = text::begin();
        text::check_locks(&mut text);
        let rows = self.run(text).await?;
        rows.last().ok_or(sqlx::Error::RowNotFound)?.try_get(1)
    }
}

fn uuid(row: &PgRow) -> sqlx::Result<Uuid> {
    row.try_get::<&str, _>(1)?.parse().map_err(|error: uuid::Error| sqlx::Error::Decode(error.into()))
}

fn standing(row: &PgRow, exchange: &Exchange, has_run: &mut bool) -> sqlx::Result<Standing> {
    let run: Option<i64> = row.try_get(6)?;
    *has_run &= run.is_some();
    let turn = match (row.try_get(3)?, row.try_get::<Option<i64>, _>(5)?, run) {
        (Some(ahead), _, _) => {
            Turn::Behind { ahead, holder: row.try_get::<Option<String>, _>(4)?.unwrap_or_default() }
        }
        (None, Some(number), Some(run)) => Turn::Granted(token(run, number)?),
        (None, _, _) => Turn::Blocked,
    };
    let place = row.try_get(1)?;
    let turn = kinds::disagreement(exchange, place, row.try_get(7)?).unwrap_or(turn);
    Ok(Standing { place, ticket: row.try_get(2)?, turn })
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
    /// The lock that serves as the path's transaction lock.
    pub(crate) held: i64,
}

impl Keys {
    pub(crate) fn of(path: &LockPath) -> Self {
        let digest = Sha256::new().chain_update("zklock").chain_update(path.as_str()).finalize();
        let part = |at: usize| digest[at..at + 8].iter().fold(0, |key, byte| key << 8 | i64::from(*byte));
        Self { joining: part(0), held: part(8) }
    }
}

fn code(error: &sqlx::Error) -> Option<String> {
    Some(error.as_database_error()?.code()?.into_owned())
}
