//! The dedicated connection to PostgreSQL.

use std::{io, time::Duration};

use sqlx::{
    Acquire, AssertSqlSafe, ConnectOptions, Row,
    pool::PoolOptions,
    postgres::{PgListener, PgRow},
    raw_sql,
};
use tokio::time::sleep;
use uuid::Uuid;

use super::{
    Postgres,
    location::Inventory,
    prepared::{Prepared, Statement},
    signal::{Delivery, Signal},
    statements, uuid,
};
use crate::{
    background::clock::Tick,
    boxed::outlined,
    error::{Cause, code::pg},
    observe::log,
};

/// The dedicated connection, which also receives the notifications for this session.
pub(super) struct Connection {
    pub(super) listener: PgListener,
    /// The session on whose channel the connection listens, or has tried to.
    listens_for: Option<Uuid>,
    /// Whether this role may read the activity of other backends. That is needed to find out whose
    /// transaction holds a lock.
    pub(super) sees_holders: bool,
    /// The earliest time at which `terminate_expired_holders` runs its query again.
    pub(super) next_termination: Tick,
    /// The SQL commands that set the pool's role and search path. The string is empty if the
    /// defaults apply. Every transaction repeats the commands, because a pooler may switch
    /// backends.
    pub(super) place: String,
    pub(super) inventory: Inventory,
    /// The id of the lock store (its ensemble) that the database contained when this connection was
    /// opened.
    pub(super) ensemble: Uuid,
    /// Whether `begin_run` generates an id for the lock store if the database has none.
    pub(super) may_create_ensemble: bool,
    /// The time limit for each statement of a batch. A batch locks the session's row, which
    /// heartbeats update. A slow batch that kept running after this process gave up on it would
    /// block those heartbeats.
    pub(super) statement_timeout: Duration,
    prepared: Prepared,
}

impl Postgres {
    /// Connects and locates the lock tables, without changing anything.
    pub(super) async fn open_connection(&self) -> sqlx::Result<Connection> {
        // sqlx delivers notifications only to a `PgListener`, which can get its connection only
        // from a pool. Create a private pool with one connection.
        let pool = PoolOptions::new()
            .max_connections(1)
            .max_lifetime(None)
            .idle_timeout(None)
            .test_before_acquire(false)
            .connect_lazy_with(self.options.quiet());

        // A pool silently retries when the connection is refused. If connecting takes longer than
        // 500 ms, connect directly as well to learn the real error.
        // See `PoolInner::connect` in sqlx-core 0.9.1.
        let why = async {
            sleep(Duration::from_millis(500)).await;
            match outlined(self.options.quiet().connect()).await {
                Ok(connection) => {
                    drop(connection);
                    std::future::pending().await
                }
                Err(error) => error,
            }
        };
        let mut listener = tokio::select! {
            listener = outlined(PgListener::connect_with(&pool)) => listener?,
            error = why => return Err(error),
        };

        listener.ignore_pool_close_event(true);
        listener.eager_reconnect(false);
        let mut connection = Connection {
            listener,
            listens_for: None,
            sees_holders: false,
            next_termination: Tick::now(),
            place: String::new(),
            inventory: Inventory::default(),
            ensemble: Uuid::nil(),
            may_create_ensemble: false,
            statement_timeout: Duration::ZERO,
            prepared: Prepared::default(),
        };

        // Mark the pool as closed after a failure, which needs no polling. Otherwise sqlx would test the
        // broken connection, and log a warning for every attempt.
        self.locate(&mut connection).await.inspect_err(|_| drop(pool.close()))?;
        Ok(connection)
    }
}

impl Connection {
    /// Appends COMMIT to `text` and sends the whole transaction as one message.
    pub(super) async fn run(&mut self, text: String) -> sqlx::Result<Vec<PgRow>> {
        let text = format!("{}{text}COMMIT", self.settings());
        let ran = raw_sql(AssertSqlSafe(text)).fetch_all(&mut self.listener).await;
        if let Err(reply @ sqlx::Error::Database(_)) = &ran {
            // After an error the server skips the rest of the message, including the COMMIT, so the
            // transaction is still open.
            raw_sql("ROLLBACK")
                .execute(&mut self.listener)
                .await
                .map_err(|error| with_last_reply(error, reply))?;
        }
        ran
    }

    /// Returns the commands that start each message. They work although they precede BEGIN, because
    /// the server makes earlier commands of the same message part of that transaction.
    fn settings(&self) -> String {
        // Turn off `transaction_timeout`, because it would close the connection.
        let unlimited =
            if self.inventory.has_transaction_timeout { "SET LOCAL transaction_timeout = 0; " } else { "" };
        format!("{unlimited}{}", self.place)
    }

    /// Terminates the backend `pid` if it meets `condition`; see [`Signal::send`]. This transaction
    /// takes several messages, but has no lock with which a paused process could block others.
    pub(super) async fn terminate(&mut self, pid: i64, condition: &str) -> sqlx::Result<Delivery> {
        let begin = self.settings()
            + "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = 10000; \
               SET LOCAL idle_in_transaction_session_timeout = 60000; SET LOCAL jit = off";
        let connection = outlined(self.listener.acquire()).await?;
        let delivery = match raw_sql(AssertSqlSafe(begin)).execute(&mut *connection).await {
            Ok(_) => Signal::Terminate.send(connection, pid, condition).await,
            Err(error) => Err(error),
        };
        raw_sql("ROLLBACK").execute(connection).await?;
        delivery
    }

    /// Subscribes to the notifications for `session`, unless that has been tried before. If the server
    /// refuses, waiters poll. The command has its own transaction, so that it cannot fail a batch.
    pub(super) async fn listen(&mut self, session: Uuid) -> sqlx::Result<()> {
        if self.listens_for.replace(session) == Some(session) {
            return Ok(());
        }
        match self.run(format!("{}LISTEN zklock_{}; ", statements::begin(), session.simple())).await {
            Err(error @ sqlx::Error::Database(_)) => {
                log!(info: %error, "the server refused LISTEN, so waiting calls poll; no action is needed");
                Ok(())
            }
            listened => listened.map(drop),
        }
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
            Err(error) if pg::is(&error, &[pg::UNKNOWN_PREPARED_STATEMENT]) => {
                self.prepared.give_up();
                self.run(self.prepared.execute(text, statements)).await
            }
            rows => rows,
        }
    }

    /// Returns the lock store's id (its ensemble), if the database has one. If the server has
    /// restarted, failed over or been restored, this also starts a new run, which raises the
    /// high-order part of all later fencing tokens.
    pub(super) async fn begin_run(&mut self) -> sqlx::Result<Option<Uuid>> {
        let mut text = statements::begin();
        if self.may_create_ensemble {
            text += &statements::create_ensemble(Uuid::new_v4());
        }
        text += &statements::begin_run();
        self.run(text).await?.last().map(uuid).transpose()
    }

    /// Returns whether advisory locks work. Some PostgreSQL-compatible servers accept the functions
    /// without locking anything. Also sets `sees_holders`.
    pub(super) async fn check_locks(&mut self) -> sqlx::Result<bool> {
        let rows = self.run(statements::begin() + &statements::check_locks()).await?;
        let row = rows.last().ok_or(sqlx::Error::RowNotFound)?;
        self.sees_holders = row.try_get(2)?;
        row.try_get(1)
    }
}

/// Adds the server's last `reply` to the `error` of a broken connection, because that reply says why the
/// server or its pooler has closed the connection.
fn with_last_reply(error: sqlx::Error, reply: &sqlx::Error) -> sqlx::Error {
    let sqlx::Error::Io(error) = error else { return error };
    io::Error::new(error.kind(), format!("{error}, after an {}", Cause::message_of(reply))).into()
}
