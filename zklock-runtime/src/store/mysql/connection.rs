//! Runs transactions on the dedicated connection to MySQL or MariaDB.

use std::time::Duration;

use sqlx::{
    AssertSqlSafe, ConnectOptions, MySqlConnection, Row,
    mysql::{MySqlRow, MySqlSslMode},
    raw_sql,
};
use uuid::Uuid;

use super::{
    MySql, TABLES,
    entry_locks::EntryLocks,
    grants,
    listeners::Listeners,
    statements::{self, RELEASE_ALL},
    uuid,
};
use crate::{
    background::clock::Tick,
    boxed::outlined,
    error::{Cause, Error, code::my},
    store::queue::server::{Connecting, Purpose, Server},
    token::Ensemble,
};

/// How long a reconnect waits before it recreates a missing table or the row of `zklock_server`. A
/// dump may be in the middle of being restored, and would fail if zklock created them first.
const RESTORE_PAUSE: Duration = Duration::from_millis(250);

/// Fails if the account may not create the lock tables, but creates nothing.
const PROBE_CREATE: &str = "PREPARE zklock_probe FROM 'CREATE TABLE IF NOT EXISTS zklock_server (id int)'";

/// The lock store's own connection, and the store's id (its ensemble) at the time when the
/// connection was opened.
pub(super) struct Connection {
    pub(super) inner: MySqlConnection,
    pub(super) ensemble: Ensemble,
    /// The time limit for each statement of a batch. A batch locks the session's row, which
    /// heartbeats update. A slow batch that kept running after this process gave up on it would
    /// block those heartbeats. The limit is not lower than the driver's own, so that a wait for a
    /// locked row ends with its own error first.
    pub(super) statement_timeout: Duration,
    pub(super) entry_locks: EntryLocks,
    pub(super) listeners: Listeners,
}

impl Connection {
    pub(super) fn new(inner: MySqlConnection, ensemble: Ensemble, statement_timeout: Duration) -> Self {
        Self {
            inner,
            ensemble,
            statement_timeout,
            entry_locks: EntryLocks::default(),
            listeners: Listeners::default(),
        }
    }

    /// Runs a transaction that takes no named lock, and keeps the entry locks.
    pub(super) async fn run(&mut self, text: String) -> sqlx::Result<Vec<MySqlRow>> {
        let release = if self.entry_locks.is_empty() { RELEASE_ALL } else { "" };
        run_and_release(&mut self.inner, text, release).await
    }
}

/// Appends COMMIT to `text` and sends the whole transaction as one message. Named locks belong to
/// the connection, so the message releases them after the transaction has ended.
pub(super) async fn run(connection: &mut MySqlConnection, text: String) -> sqlx::Result<Vec<MySqlRow>> {
    run_and_release(connection, text, RELEASE_ALL).await
}

/// Does the same as [`run`], but ends the message with the statement `release`, if there is one. An error
/// releases all named locks.
pub(super) async fn run_and_release(
    connection: &mut MySqlConnection,
    text: String,
    release: &str,
) -> sqlx::Result<Vec<MySqlRow>> {
    let ran = raw_sql(AssertSqlSafe(text + "COMMIT; " + release)).fetch_all(&mut *connection).await;
    if let Err(sqlx::Error::Database(_)) = &ran {
        // After an error the server skips the rest of the message, so the transaction is still open
        // and the named locks are still held.
        raw_sql("ROLLBACK; DO RELEASE_ALL_LOCKS()").execute(connection).await?;
    }
    ran
}

/// Returns the lock store's id (its ensemble). If the server has restarted or failed over, this
/// also starts a new run, which raises the high-order part of all later fencing tokens.
///
/// Fails if a table or a privilege is missing. If the database has no id yet, this generates one if
/// `may_create` is set, and otherwise fails with `RowNotFound`.
pub(super) async fn begin_run(connection: &mut MySqlConnection, may_create: bool) -> sqlx::Result<Ensemble> {
    let mut tries = 0;
    let rows = loop {
        let text = statements::begin()
            + statements::CHECK_TABLES
            + &statements::begin_run(may_create.then(Uuid::new_v4));
        match run(connection, text).await {
            // Processes that initialize empty lock tables at the same time can deadlock.
            Err(error) if my::number(&error) == Some(my::DEADLOCK) && tries < 20 => tries += 1,
            rows => break rows?,
        }
    };
    rows.last().ok_or(sqlx::Error::RowNotFound).and_then(uuid).map(Ensemble::new)
}

/// Returns the entries that can be deleted without waiting. The remaining entries are already gone,
/// or another transaction has locked their rows.
pub(super) async fn unlocked(
    connection: &mut MySqlConnection,
    session: Uuid,
    entries: &[i64],
) -> sqlx::Result<Vec<i64>> {
    let text = statements::begin() + &statements::unlocked(session, entries);
    run(connection, text).await?.iter().map(|row| row.try_get(1)).collect()
}

impl MySql {
    /// Opens a connection without running the pool's `after_connect` hook. `asked` is the time when
    /// the attempt began, and is used in the error.
    pub(super) async fn log_in(&self, asked: Tick) -> Result<MySqlConnection, Error> {
        outlined(self.options.quiet().connect()).await.map_err(|error| match my::number(&error) {
            _ if my::is_login_rejected(&error) => self.refused(&error),
            // The server requires TLS.
            Some(my::TLS_REQUIRED) => Error::cannot_connect(&self.address(), error),
            _ => self
                .options
                .mistake(&self.address(), &error)
                .unwrap_or_else(|| self.unavailable(asked, error)),
        })
    }

    /// Converts the error for a rejected login or a missing privilege.
    pub(super) fn refused(&self, error: &sqlx::Error) -> Error {
        let mut refused = Error::refused_by_database(error);
        if let Error::Refused { reason, .. } = &mut refused
            && my::number(error) == Some(my::LOGIN_DENIED)
            && matches!(self.options.now().get_ssl_mode(), MySqlSslMode::Disabled | MySqlSslMode::Preferred)
        {
            *reason +=
                "; if the user and the password are right, the server may require TLS, so set `ssl-mode`";
        }
        refused
    }

    /// Prepares the lock tables on a new connection, and returns the id of the lock store.
    pub(super) async fn start(
        &self,
        connection: &mut MySqlConnection,
        connecting: Connecting,
        asked: Tick,
    ) -> Result<Ensemble, Error> {
        let ensemble = self.prepare(connection, connecting).await?;
        if let Err(error) = &ensemble
            && Self::is_refusal(error)
        {
            let advice = grants::advice(connection, self.migrate).await.unwrap_or_default();
            let reason = format!("cannot access the lock tables: {error}{advice}");
            return Err(Error::refused(None, reason));
        }

        ensemble.map_err(|error| match my::number(&error) {
            // A syntax error or an unknown function means that the server is too old.
            Some(my::SYNTAX_ERROR | my::DOES_NOT_EXIST) => Error::config(format!(
                "{} cannot store locks; use at least MariaDB 10.6 or MySQL 8.0: {error}",
                self.address()
            )),
            // The server cannot write READ COMMITTED transactions to a statement-based binary log.
            Some(my::STATEMENT_BINLOG) => Error::config(format!(
                "{} cannot store locks with binlog_format = STATEMENT; set it to MIXED or ROW: {error}",
                self.address()
            )),
            _ => self.unavailable(asked, error),
        })
    }

    pub(super) fn unavailable(&self, asked: Tick, error: sqlx::Error) -> Error {
        // MariaDB accepts a login with an expired password, and then rejects the statements.
        if my::number(&error) == Some(my::PASSWORD_EXPIRED) {
            return self.refused(&error);
        }
        Error::unavailable(self.address(), asked.elapsed(), Cause::new(error))
    }

    /// Runs [`begin_run`] on a new connection, and creates missing tables or rows if that is
    /// allowed. Returns `Err` if they were not created, and otherwise `Ok` with the result of
    /// `begin_run`.
    ///
    /// Something may be missing because a dump is being restored, and the restore aborts if it
    /// finds a table or a row already there. A reconnect therefore creates nothing unless a call is
    /// waiting. Even then it pauses, and creates only what is still missing afterwards.
    async fn prepare(
        &self,
        connection: &mut MySqlConnection,
        connecting: Connecting,
    ) -> Result<sqlx::Result<Ensemble>, Error> {
        let is_start = connecting.purpose == Purpose::Start;
        let mut may_create = is_start && !connecting.is_idle;
        let mut last_missing = None;

        loop {
            let error = match begin_run(connection, may_create).await {
                Ok(ensemble) => return Ok(Ok(ensemble)),
                Err(error) => error,
            };

            let lacks_table = my::number(&error) == Some(my::UNKNOWN_TABLE);
            let is_missing = lacks_table || matches!(error, sqlx::Error::RowNotFound);
            if is_missing && connecting.is_idle {
                if lacks_table && is_start {
                    self.create_tables(connection, Some(PROBE_CREATE)).await?;
                }
                let why = "the lock tables are missing; the next call creates them";
                let cause =
                    if lacks_table && !is_start { Cause::answered(why) } else { Cause::empty_tables() };
                return Err(Error::unavailable(self.address(), Duration::ZERO, cause));
            }

            if is_missing && !may_create {
                // The error message names the missing table. The same message twice in a row means
                // that no restore is making progress, so zklock may create what is missing.
                let missing = error.to_string();
                may_create = last_missing.as_ref() == Some(&missing);
                if !may_create {
                    last_missing = Some(missing);
                    tokio::time::sleep(RESTORE_PAUSE.min(connecting.request_timeout / 4)).await;
                }
            } else if lacks_table {
                self.create_tables(connection, None).await?;
                return Ok(begin_run(connection, true).await);
            } else {
                return Ok(Err(error));
            }
        }
    }

    /// Creates the lock tables, or runs the statement `probe` in their place.
    async fn create_tables(
        &self,
        connection: &mut MySqlConnection,
        probe: Option<&str>,
    ) -> Result<(), Error> {
        let asked = Tick::now();
        let missing = |why: &str| {
            Error::config(format!("the lock tables are missing{why}; create them once with:\n{TABLES}"))
        };
        if !self.migrate {
            return Err(missing(""));
        }

        let sql = probe.unwrap_or(TABLES);
        // Override the access mode, because the server's default may be read-only.
        let text = format!("{}; SET SESSION TRANSACTION READ WRITE; {sql}", statements::SETTINGS);
        match raw_sql(AssertSqlSafe(text)).execute(connection).await {
            Ok(_) => Ok(()),
            Err(error) if Self::is_refusal(&error) => {
                Err(missing(&format!(" and this user may not create them ({error})")))
            }
            Err(error) if Self::is_outage(&error) => Err(self.unavailable(asked, error)),
            Err(error) => Err(Error::backend(None, error)),
        }
    }
}
