//! The dedicated connection to PostgreSQL.

use std::time::Duration;

use sqlx::{
    AssertSqlSafe, ConnectOptions, Row,
    pool::PoolOptions,
    postgres::{PgConnectOptions, PgListener, PgRow},
    raw_sql,
};
use tokio::time::sleep;
use uuid::Uuid;

use super::{
    Postgres, TABLES,
    prepared::{Prepared, Statement},
    statements, uuid,
};
use crate::{
    error::{Cause, Error},
    token::Ensemble,
};

/// The dedicated connection, which also receives the notifications for this session.
pub(super) struct Connection {
    pub(super) listener: PgListener,
    /// The session on whose channel the connection listens.
    pub(super) listens_for: Option<Uuid>,
    /// Whether this role may read the activity of other backends, which names the holders of
    /// transaction locks.
    pub(super) sees_holders: bool,
    prepared: Prepared,
}

impl Postgres {
    pub(super) async fn open_connection(&self) -> sqlx::Result<Connection> {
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
        Ok(Connection { listener, listens_for: None, sees_holders: false, prepared: Prepared::default() })
    }

    pub(super) async fn create_tables(&self, connection: &mut Connection) -> Result<(), Error> {
        let missing = |why: &str| Error::Config {
            reason: format!("the lock tables are missing{why}; create them once with:\n{TABLES}"),
        };
        if !self.migrate {
            return Err(missing(""));
        }
        let mut text = statements::begin();
        statements::create(&mut text, TABLES);
        match connection.run(text).await {
            Ok(_) => Ok(()),
            Err(error) if code(&error).is_some_and(|code| code == "42501" || code == "3F000") => {
                Err(missing(&format!(" and this role may not create them ({error})")))
            }
            Err(error) => Err(Error::Backend { path: None, source: Cause::new(error) }),
        }
    }
}

impl Connection {
    /// Appends COMMIT to `text` and sends the whole transaction as one message.
    pub(super) async fn run(&mut self, text: String) -> sqlx::Result<Vec<PgRow>> {
        let ran = raw_sql(AssertSqlSafe(text + "COMMIT")).fetch_all(&mut self.listener).await;
        if let Err(sqlx::Error::Database(_)) = &ran {
            // After an error the server skips the rest of the message, including the COMMIT, so the
            // transaction is still open.
            raw_sql("ROLLBACK").execute(&mut self.listener).await?;
        }
        ran
    }

    /// Runs `text` followed by `statements` as one transaction, preparing new statements first.
    pub(super) async fn execute(
        &mut self,
        text: String,
        statements: &[Statement],
    ) -> sqlx::Result<Vec<PgRow>> {
        let new = self.prepared.prepare(statements);
        if !new.is_empty() {
            match self.run(statements::begin() + &new).await {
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
    pub(super) async fn begin_run(&mut self) -> sqlx::Result<Ensemble> {
        let mut text = statements::begin();
        statements::begin_run(&mut text, Uuid::new_v4());
        let rows = self.run(text).await?;
        rows.last().ok_or(sqlx::Error::RowNotFound).and_then(uuid).map(Ensemble::new)
    }

    /// Returns whether advisory locks work. Some PostgreSQL-compatible servers accept the functions
    /// without locking anything. Also sets `sees_holders`.
    pub(super) async fn check_locks(&mut self) -> sqlx::Result<bool> {
        let mut text = statements::begin();
        statements::check_locks(&mut text);
        let rows = self.run(text).await?;
        let row = rows.last().ok_or(sqlx::Error::RowNotFound)?;
        self.sees_holders = row.try_get(2)?;
        row.try_get(1)
    }
}

/// Returns the SQLSTATE of an error that the server reported.
pub(super) fn code(error: &sqlx::Error) -> Option<String> {
    Some(error.as_database_error()?.code()?.into_owned())
}
