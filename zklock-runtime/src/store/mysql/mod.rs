//! Stores locks in MySQL or MariaDB tables, as a server for the [queue engine](super::queue).
//!
//! `address` creates the store, `connection` talks to the server, and `statements` builds the SQL.
//! Row locks serialize the transactions that join a path (G1, G9). The server cannot send wakeups,
//! so waiters poll.
//!
//! `tables.sql` defines these tables:
//!
//! - `zklock_server` has the ensemble id and the latest run of the tokens (see [`Token`]). It also
//!   records which server and which start of that server the run belongs to, so that a restart
//!   begins a new run (G2).
//! - `zklock_ticket` has the last ticket of each bucket of paths.
//! - `zklock_session` has a row for each process.
//! - `zklock_line` has a row for each queue entry. Deleting a session deletes its entries, because
//!   an entry without a session would block its path forever (G8).
//! - `zklock_permits` has the stored numbers of permits.
//! - `zklock_path` has the rows that transaction locks lock. Only the row lock matters, not the
//!   existence of the row.

mod text;

use std::{
    any::TypeId,
    collections::HashSet,
    sync::Arc,
    time::{Duration, SystemTime},
};

use sqlx::{
    AssertSqlSafe, ConnectOptions, MySql as Db, MySqlConnection, MySqlPool, Row,
    mysql::{MySqlConnectOptions, MySqlDatabaseError, MySqlRow},
    raw_sql,
};
use uuid::Uuid;

pub(crate) use self::text::{SERVER, deciding};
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

    fn connect(pool: MySqlPool) -> Connect {
        Connect::to(|migrate| MySql { options: Options::OfPool(pool), migrate })
    }
}

/// Returns the store for a database that was given by URL instead of by pool.
pub(super) fn connect(options: MySqlConnectOptions) -> Connect {
    Connect::to(|migrate| MySql { options: Options::Own(Arc::new(options)), migrate })
}

/// The SQL that creates the lock tables.
const TABLES: &str = "CREATE TABLE IF NOT EXISTS zklock_server (
    only_row tinyint NOT NULL PRIMARY KEY,
    ensemble binary(16) NOT NULL,
    run bigint NOT NULL,
    server varchar(255) CHARACTER SET utf8mb4 NOT NULL,
    started bigint unsigned NOT NULL
) ENGINE = InnoDB;
CREATE TABLE IF NOT EXISTS zklock_ticket (
    bucket int NOT NULL PRIMARY KEY,
    last bigint NOT NULL
) ENGINE = InnoDB;
CREATE TABLE IF NOT EXISTS zklock_session (
    id binary(16) NOT NULL PRIMARY KEY,
    beat bigint NOT NULL,
    lease bigint NOT NULL,
    identity varchar(255) CHARACTER SET utf8mb4 NOT NULL
) ENGINE = InnoDB;
CREATE TABLE IF NOT EXISTS zklock_line (
    path varbinary(512) NOT NULL,
    ticket bigint NOT NULL,
    session binary(16) NOT NULL,
    place bigint NOT NULL,
    kind bigint NOT NULL DEFAULT 0,
    caller varchar(255) CHARACTER SET utf8mb4 NOT NULL,
    since timestamp(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6),
    PRIMARY KEY (path, ticket),
    UNIQUE KEY place (session, place),
    FOREIGN KEY (session) REFERENCES zklock_session (id) ON DELETE CASCADE
) ENGINE = InnoDB;
CREATE TABLE IF NOT EXISTS zklock_permits (
    path varbinary(512) NOT NULL PRIMARY KEY,
    permits bigint NOT NULL
) ENGINE = InnoDB;
CREATE TABLE IF NOT EXISTS zklock_path (
    path varbinary(512) NOT NULL PRIMARY KEY
) ENGINE = InnoDB;";

/// The MySQL or MariaDB server of the queue engine.
///
/// Each transaction is sent as one message, so a client that is paused cannot leave a transaction
/// open and block other clients.
#[derive(Clone, Debug)]
pub(super) struct MySql {
    options: Options<Db>,
    migrate: bool,
}

impl Server for MySql {
    type Link = MySqlConnection;
    type Error = sqlx::Error;

    fn takes() -> Option<TypeId> {
        Some(TypeId::of::<Db>())
    }

    fn address(&self) -> String {
        let options = self.options.now();
        match options.get_socket() {
            Some(socket) => format!("MySQL at {}", socket.display()),
            None => format!("MySQL at {}:{}", options.get_host(), options.get_port()),
        }
    }

    async fn connect(&self) -> Result<(MySqlConnection, Ensemble), Error> {
        let asked = Tick::now();
        let unavailable = |error: sqlx::Error| Error::Unavailable {
            servers: self.address(),
            waited: asked.elapsed(),
            source: Some(Cause::new(error)),
        };
        let mut link = self.options.now().connect().await.map_err(|error| match number(&error) {
            // The codes mean: no access to the database, wrong password, unknown database, host not
            // allowed, access denied, and account locked.
            Some(1044 | 1045 | 1049 | 1130 | 1698 | 3118) => {
                Error::Refused { path: None, reason: error.to_string() }
            }
            // sqlx was built without a feature that this login requires.
            _ if matches!(error, sqlx::Error::Configuration(_)) => {
                Error::Config { reason: format!("cannot connect to {}: {error}", self.address()) }
            }
            _ => unavailable(error),
        })?;
        let ensemble = match begin_run(&mut link).await {
            Err(error) if number(&error) == Some(1146) => {
                self.create_tables(&mut link).await?;
                begin_run(&mut link).await
            }
            outcome => outcome,
        };
        let ensemble = ensemble.map_err(|error| match number(&error) {
            _ if Self::is_refusal(&error) => {
                Error::Refused { path: None, reason: format!("the tables of the locks: {error}") }
            }
            // A syntax error or an unknown function means that the server is too old.
            Some(1064 | 1305) => Error::Config {
                reason: format!(
                    "{} cannot keep locks, which takes MariaDB 10.6, MySQL 8.0 or a newer one: {error}",
                    self.address()
                ),
            },
            // The server cannot write READ COMMITTED transactions to a statement-based binary log.
            Some(1665) => Error::Config {
                reason: format!(
                    "{} cannot keep locks with binlog_format = STATEMENT; set it to MIXED or ROW: {error}",
                    self.address()
                ),
            },
            _ => unavailable(error),
        })?;
        Ok((link, ensemble))
    }

    async fn open(&self, link: &mut MySqlConnection, session: &Session) -> sqlx::Result<()> {
        let mut text = text::begin();
        text::open(&mut text, session);
        run(link, text).await.map(drop)
    }

    async fn exchange(
        &self,
        link: &mut MySqlConnection,
        session: Uuid,
        exchange: &Exchange,
    ) -> sqlx::Result<Answer> {
        let ask = |leaves: &[i64]| {
            let mut text = text::begin();
            text::exchange(&mut text, session, exchange, leaves);
            text
        };
        let rows = match run(link, ask(&exchange.leaves)).await {
            Err(error) if is_locked(&error) && !exchange.leaves.is_empty() => {
                let free = free(link, session, &exchange.leaves).await?;
                if free.len() == exchange.leaves.len() {
                    return Err(error);
                }
                run(link, ask(&free)).await?
            }
            rows => rows?,
        };
        // Find the paths that a transaction lock holds: their rows exist, but the `SKIP LOCKED`
        // query did not return them.
        let mut taken: HashSet<&[u8]> = HashSet::new();
        for row in &rows {
            match row.try_get::<i64, _>(0)? {
                text::PATH => _ = taken.insert(row.try_get(1)?),
                text::FREE_PATH => _ = taken.remove(row.try_get::<&[u8], _>(1)?),
                _ => {}
            }
        }
        let joins = exchange.joins.iter().map(|join| (&join.path, join.place));
        let places = joins.chain(exchange.looks.iter().map(|look| (&look.path, look.place)));
        let taken: HashSet<i64> = places
            .filter(|(path, _)| taken.contains(path.as_str().as_bytes()))
            .map(|(_, place)| place)
            .collect();
        let mut answer = Answer { is_over: exchange.beat.is_some(), ..Answer::default() };
        let mut tokens = Tokens::default();
        for row in &rows {
            match row.try_get::<i64, _>(0)? {
                text::ALIVE => answer.is_over = false,
                text::RUN => tokens.run = Some((row.try_get(1)?, row.try_get(2)?)),
                text::STANDING => answer.standings.push(standing(row, exchange, &taken, &mut tokens)?),
                text::PLACE => answer.places.push(row.try_get(1)?),
                text::BEAT => answer.beats.push(Beat {
                    session: uuid(row)?,
                    number: row.try_get(2)?,
                    lease: Duration::from_millis(row.try_get::<i64, _>(3)?.unsigned_abs()),
                }),
                _ => {}
            }
        }
        if tokens.are_missing {
            // The run is no longer valid, because the server restarted or another server took over
            // the address. Start a new run.
            begin_run(link).await?;
        }
        let tries = kinds::tries(&exchange.joins);
        let is_refused = |standing: &&Standing| match standing.turn {
            Turn::Behind { .. } | Turn::Blocked => tries.contains(&standing.place),
            Turn::Disagrees(_) => true,
            Turn::Granted(_) => false,
        };
        let behind: Vec<i64> =
            answer.standings.iter().filter(is_refused).map(|standing| standing.place).collect();
        if !behind.is_empty() {
            // Delete the rejected entries before their callers get the error. This needs a separate
            // transaction, because a DELETE that examined the other entries in the queue would wait
            // for their row locks.
            let mut text = text::begin();
            text::leave(&mut text, session, &behind);
            run(link, text).await?;
        }
        Ok(answer)
    }

    async fn bury(&self, link: &mut MySqlConnection, dead: &[Beat]) -> sqlx::Result<()> {
        let mut text = text::begin();
        text::bury(&mut text, dead);
        run(link, text).await.map(drop)
    }

    async fn close(&self, link: &mut MySqlConnection, session: Uuid) -> sqlx::Result<()> {
        let mut text = text::begin();
        text::close(&mut text, session);
        run(link, text).await.map(drop)
    }

    async fn amend(
        &self,
        link: &mut MySqlConnection,
        session: Uuid,
        amendment: &Amendment,
    ) -> sqlx::Result<()> {
        let mut text = text::begin();
        text::amend(&mut text, session, amendment);
        run(link, text).await.map(drop)
    }

    async fn paths(&self, link: &mut MySqlConnection) -> Option<Vec<String>> {
        let rows = run(link, text::begin() + "SELECT DISTINCT path FROM zklock_line; ").await.ok()?;
        rows.iter().map(|row| String::from_utf8(row.try_get(0).ok()?).ok()).collect()
    }

    async fn inspect(
        &self,
        link: &mut MySqlConnection,
        path: &LockPath,
    ) -> sqlx::Result<Vec<(Kind, QueueEntry)>> {
        let mut text = text::begin();
        text::inspect(&mut text, path);
        let rows = run(link, text).await?;
        let mut entries = Vec::new();
        let count = |kind| {
            rows.iter().filter(|row| matches!(row.try_get::<i64, _>(0), Ok(found) if found == kind)).count()
        };
        if count(text::PATH) > count(text::FREE_PATH) {
            let entry = QueueEntry {
                is_holder: true,
                identity: Some("a transaction".to_owned()),
                function: None,
                since: None,
                name: "transaction".to_owned(),
            };
            entries.push((Kind::Fair, entry));
        }
        for row in &rows {
            if row.try_get::<i64, _>(0)? != text::NOTHING {
                continue;
            }
            let since: i64 = row.try_get(4)?;
            let entry = QueueEntry {
                is_holder: false,
                identity: row.try_get(1)?,
                function: row.try_get(2)?,
                since: Some(SystemTime::UNIX_EPOCH + Duration::from_micros(since.unsigned_abs())),
                name: row.try_get(3)?,
            };
            entries.push((Kind::of_code(row.try_get(5)?), entry));
        }
        Ok(entries)
    }

    fn is_passing(error: &sqlx::Error) -> bool {
        // The codes mean: row deadlock, named-lock deadlock, row changed since it was read, query
        // interrupted, and statement timeout on MariaDB and on MySQL.
        is_locked(error) || matches!(number(error), Some(1213 | 3058 | 1020 | 1317 | 1969 | 3024))
    }

    fn is_refusal(error: &sqlx::Error) -> bool {
        matches!(number(error), Some(1044 | 1142 | 1143))
    }
}

impl MySql {
    async fn create_tables(&self, link: &mut MySqlConnection) -> Result<(), Error> {
        let missing = |why: &str| Error::Config {
            reason: format!("the tables of the locks are missing{why}; create them once with:\n{TABLES}"),
        };
        if !self.migrate {
            return Err(missing(""));
        }
        // Override the access mode, because the server's default may be read-only.
        let text = format!("SET SESSION TRANSACTION READ WRITE; {TABLES}");
        match raw_sql(AssertSqlSafe(text)).execute(link).await {
            Ok(_) => Ok(()),
            Err(error) if Self::is_refusal(&error) => {
                Err(missing(&format!(" and may not be created ({error})")))
            }
            Err(error) => Err(Error::Backend { path: None, source: Cause::new(error) }),
        }
    }
}

/// Appends COMMIT to `text` and sends the whole transaction as one message. Named locks belong to
/// the connection, so the message releases them after the transaction has ended.
async fn run(link: &mut MySqlConnection, text: String) -> sqlx::Result<Vec<MySqlRow>> {
    let ran = raw_sql(AssertSqlSafe(text + "COMMIT; DO RELEASE_ALL_LOCKS()")).fetch_all(&mut *link).await;
    if let Err(sqlx::Error::Database(_)) = &ran {
        // After an error the server skips the rest of the message, so the transaction is still open
        // and the named locks are still held.
        raw_sql("ROLLBACK; DO RELEASE_ALL_LOCKS()").execute(link).await?;
    }
    ran
}

/// Returns the ensemble that issues the tokens. Starts a new run if the server has restarted or
/// failed over since the last run began.
async fn begin_run(link: &mut MySqlConnection) -> sqlx::Result<Ensemble> {
    let mut tries = 0;
    let rows = loop {
        let mut text = text::begin();
        text::begin_run(&mut text, Uuid::new_v4());
        match run(link, text).await {
            // Processes that start the very first run at the same time can deadlock, so retry.
            Err(error) if number(&error) == Some(1213) && tries < 20 => tries += 1,
            rows => break rows?,
        }
    };
    rows.last().ok_or(sqlx::Error::RowNotFound).and_then(uuid).map(Ensemble::new)
}

/// Returns the entries that can be deleted without waiting. The remaining entries are already gone,
/// or another transaction has locked their rows.
async fn free(link: &mut MySqlConnection, session: Uuid, places: &[i64]) -> sqlx::Result<Vec<i64>> {
    let mut text = text::begin();
    text::free(&mut text, session, places);
    run(link, text).await?.iter().map(|row| row.try_get(1)).collect()
}

fn uuid(row: &MySqlRow) -> sqlx::Result<Uuid> {
    Uuid::from_slice(row.try_get(1)?).map_err(|error| sqlx::Error::Decode(error.into()))
}

/// Converts a `UUID_SHORT()` value to a token. Returns `None` if the run belongs to another start
/// of the server.
pub(crate) fn token(run: i64, started: Option<u64>, id: u64) -> sqlx::Result<Option<Token>> {
    Tokens { run: started.map(|started| (run, started)), ..Tokens::default() }.token(id)
}

/// Converts the `UUID_SHORT()` values in one reply to tokens.
#[derive(Default)]
struct Tokens {
    /// The current run, and the start of the server to which it belongs.
    run: Option<(i64, u64)>,
    /// Whether a token could not be issued because there is no valid run.
    are_missing: bool,
}

impl Tokens {
    /// Converts a `UUID_SHORT()` value to a token. Returns `None` if the run belongs to another
    /// start of the server.
    fn token(&mut self, id: u64) -> sqlx::Result<Option<Token>> {
        match self.run {
            Some((run, started)) if id >> 24 == started => {
                let run = u32::try_from(run).map_err(|error| sqlx::Error::Decode(error.into()))?;
                Ok(Some(Token { run, number: id & 0xff_ffff }))
            }
            _ => {
                self.are_missing = true;
                Ok(None)
            }
        }
    }
}

/// Decodes the status of an entry. `taken` has the ids of the entries whose path is held by a
/// transaction lock.
fn standing(
    row: &MySqlRow,
    exchange: &Exchange,
    taken: &HashSet<i64>,
    tokens: &mut Tokens,
) -> sqlx::Result<Standing> {
    let place = row.try_get(1)?;
    let turn = match (row.try_get(3)?, row.try_get::<Option<u64>, _>(5)?) {
        (Some(ahead), _) => {
            Turn::Behind { ahead, holder: row.try_get::<Option<String>, _>(4)?.unwrap_or_default() }
        }
        (None, Some(id)) if !taken.contains(&place) => tokens.token(id)?.map_or(Turn::Blocked, Turn::Granted),
        (None, _) => Turn::Blocked,
    };
    let turn = kinds::disagreement(exchange, place, row.try_get(6)?).unwrap_or(turn);
    Ok(Standing { place, ticket: row.try_get(2)?, turn })
}

/// Returns whether a statement failed because another transaction holds a row lock.
fn is_locked(error: &sqlx::Error) -> bool {
    matches!(number(error), Some(1205 | 3572))
}

/// Returns the server's error number. The SQLSTATE is of no use here, because many different errors
/// share one.
fn number(error: &sqlx::Error) -> Option<u16> {
    error.as_database_error()?.try_downcast_ref::<MySqlDatabaseError>().map(MySqlDatabaseError::number)
}

#[cfg(test)]
mod tests {
    /// A server that restarts within the second in which it started would repeat its `UUID_SHORT()`
    /// values, and therefore its tokens.
    #[tokio::test]
    async fn g01_a_server_grants_nothing_in_the_second_of_its_start() {
        let server = zklock_testkit::MariaDb::start().await.unwrap();
        let url = server.create_database("young").await.unwrap();
        for _ in 0..3 {
            server.restart().await.unwrap();
            let locks = crate::Locks::connect(&url).await.unwrap();
            assert_ne!(server.sql(&url, "SHOW GLOBAL STATUS LIKE 'Uptime'").await.unwrap(), "Uptime\t0");
            locks.close().await;
        }
    }
}
