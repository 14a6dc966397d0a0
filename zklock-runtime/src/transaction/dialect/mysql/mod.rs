use std::{
    fmt::Write,
    future::poll_fn,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use sqlx::{
    AssertSqlSafe, Either, MySql, MySqlConnection, Row as _, SqlSafeStr,
    mysql::{MySqlConnectOptions, MySqlDatabaseError, MySqlRow, MySqlTransactionManager},
    raw_sql,
};
use sqlx_core::transaction::TransactionManager;
use uuid::Uuid;

use crate::background::clock::Tick;
use crate::transaction::{
    database::{Driver, GUARD, Limits, MayRun, Reads, Sight, Verdict, is_named},
    fence::Row,
};

mod fence;
mod once;
mod outside;
mod snapshot;
mod take;

/// How a transaction is found again: by its connection, which nobody else gets while it may be killed.
#[derive(Debug)]
pub struct Mark {
    origin: Mutex<Option<Origin>>,
}

#[derive(Clone, Debug)]
struct Origin {
    connection: u64,
    /// Which server it is a connection of, as far as a server without an id for the whole world says.
    server: String,
    /// A short id that it gave. They count up from the second in which it was started.
    short_id: u64,
    /// The one that the fence table was found in: a pool's connections may be told to use another than fresh ones.
    database: Option<String>,
    /// When it was asked for: a server that has been up for less is not the one that answered.
    since: Tick,
}

impl Driver for MySql {
    type Mark = Mark;

    const FENCE_TABLE: &'static str = "CREATE TABLE IF NOT EXISTS zklock_fence (
    path varbinary(512) NOT NULL PRIMARY KEY,
    ensemble binary(16) NOT NULL,
    token varbinary(14) NOT NULL,
    attempt varbinary(16) NOT NULL,
    writer varbinary(16) NOT NULL,
    updated_at timestamp NOT NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP
) ENGINE = InnoDB";

    const UNDOES_ALL: bool = false;

    fn mark(_: Uuid, _: MayRun) -> Mark {
        Mark { origin: Mutex::new(None) }
    }

    async fn begin(connection: &mut MySqlConnection, mark: &Mark, limits: Limits) -> sqlx::Result<()> {
        *mark.origin() = None;
        let mut text = set_limits(limits);
        if let Some(isolation) = limits.isolation {
            // With `autocommit = 0` any statement before this has begun a transaction, in which it would be refused.
            let _ = write!(text, "; COMMIT; SET TRANSACTION ISOLATION LEVEL {}", isolation.sql());
        }
        let _ = write!(text, "; START TRANSACTION; SAVEPOINT {GUARD}");
        MySqlTransactionManager::begin(connection, Some(AssertSqlSafe(text).into_sql_str())).await
    }

    async fn raise(connection: &mut MySqlConnection, mark: Option<&Mark>, row: &Row) -> sqlx::Result<bool> {
        // Who we are is answered before the update waits for its row: only then can it be stopped while it waits.
        identify(connection, mark, format!("{IDENTIFY}; {}", update(row))).await.map(|matched| matched == 1)
    }

    async fn raise_within(connection: &mut MySqlConnection, row: &Row) -> sqlx::Result<Option<Sight>> {
        snapshot::raise(connection, row, &update(row)).await
    }

    async fn has_read(connection: &mut MySqlConnection, since: Reads) -> sqlx::Result<bool> {
        snapshot::has_read(connection, since).await
    }

    async fn identify(connection: &mut MySqlConnection, mark: &Mark) -> sqlx::Result<()> {
        identify(connection, Some(mark), IDENTIFY.to_owned()).await.map(drop)
    }

    async fn release_guard(connection: &mut MySqlConnection, _: Option<Duration>) -> sqlx::Result<()> {
        raw_sql("RELEASE SAVEPOINT zklock_guard").execute(connection).await.map(drop)
    }

    async fn return_to(connection: &mut MySqlConnection, savepoint: &str) -> sqlx::Result<()> {
        let text = format!("ROLLBACK TO SAVEPOINT {savepoint}");
        raw_sql(AssertSqlSafe(text)).execute(connection).await.map(drop)
    }

    async fn release(connection: &mut MySqlConnection, savepoint: &str) -> sqlx::Result<()> {
        let text = format!("RELEASE SAVEPOINT {savepoint}; SAVEPOINT {savepoint}");
        raw_sql(AssertSqlSafe(text)).execute(connection).await.map(drop)
    }

    async fn tidy(connection: &mut MySqlConnection, _: &str) -> sqlx::Result<()> {
        // The next one of its name takes its place.
        MySqlTransactionManager::start_rollback(connection);
        Ok(())
    }

    fn is_no_savepoint(error: &sqlx::Error, savepoint: &str) -> bool {
        number(error) == Some(1305)
            && error.as_database_error().is_some_and(|error| is_named(error.message(), savepoint))
    }

    async fn has_undone_all(connection: &mut MySqlConnection) -> sqlx::Result<bool> {
        // The list may still hold what an earlier statement had to say.
        for warning in raw_sql("SHOW WARNINGS").fetch_all(connection).await? {
            if warning.try_get_unchecked::<u32, _>(1)? == 1196 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn plain_rollback(connection: &mut MySqlConnection) -> sqlx::Result<()> {
        raw_sql("ROLLBACK").execute(connection).await.map(drop)
    }

    async fn restore(connection: &mut MySqlConnection, _: &Mark) -> sqlx::Result<()> {
        raw_sql(RESTORE).execute(connection).await.map(drop)
    }

    async fn cancel(options: &MySqlConnectOptions, mark: &Mark) -> sqlx::Result<()> {
        outside::cancel(options, mark).await
    }

    async fn stop(options: &MySqlConnectOptions, mark: &Mark, row: Option<&Row>) -> sqlx::Result<bool> {
        outside::stop(options, mark, row).await
    }

    async fn resolve(options: &MySqlConnectOptions, mark: &Mark, row: &Row) -> sqlx::Result<Option<Verdict>> {
        outside::resolve(options, mark, row).await
    }

    fn is_same_place(one: &MySqlConnectOptions, other: &MySqlConnectOptions) -> bool {
        let place = |options: &MySqlConnectOptions| {
            let (socket, host) = (options.get_socket().cloned(), options.get_host().to_owned());
            // A proxy in between may choose the server by the user.
            let user = options.get_username().to_owned();
            (socket, host, options.get_port(), options.get_database().map(str::to_owned), user)
        };
        place(one) == place(other)
    }

    fn is_same_database(one: &Mark, other: &Mark) -> bool {
        let told = |mark: &Mark| {
            let origin = mark.origin();
            origin.as_ref().map(|told| (told.server.clone(), told.started(), told.database.clone()))
        };
        told(one).is_some_and(|one| told(other) == Some(one))
    }

    fn is_refusal(error: &sqlx::Error) -> bool {
        // 1213: a cluster that certifies at COMMIT has chosen another transaction. Of all else it is not certain
        // whether it came before the commit or after.
        number(error) == Some(1213)
    }

    fn is_conflict(error: &sqlx::Error) -> bool {
        // Deadlock; or changed since the snapshot was taken, for servers with `innodb_snapshot_isolation`.
        matches!(number(error), Some(1213 | 1020))
    }

    fn is_missing_table(error: &sqlx::Error) -> bool {
        number(error) == Some(1146)
    }

    fn is_forbidden(error: &sqlx::Error) -> bool {
        // No right in the database, or on the table.
        matches!(number(error), Some(1044 | 1142))
    }
}

/// What [`set_limits`] has changed.
const RESTORE: &str = "SET SESSION innodb_lock_wait_timeout = @zklock_lock_wait\
                       /*M!100300 , SESSION idle_transaction_timeout = @zklock_idle, \
                       SESSION max_statement_time = @zklock_statement */\
                       /*!50708 , SESSION wait_timeout = @zklock_idle, SESSION max_execution_time = @zklock_statement */";

fn set_limits(limits: Limits) -> String {
    let mut text = String::with_capacity(512);
    // Before START TRANSACTION, so that nothing is open should one of them be refused; and always, so that what
    // is restored is never a value of an earlier transaction.
    text.push_str(
        "SET @zklock_lock_wait = @@innodb_lock_wait_timeout\
         /*M!100300 , @zklock_idle = @@idle_transaction_timeout, @zklock_statement = @@max_statement_time */\
         /*!50708 , @zklock_idle = @@wait_timeout, @zklock_statement = @@max_execution_time */",
    );
    // Writing to a string does not fail.
    if let (Some(millis), Some(last)) = (limits.millis(), limits.last_millis()) {
        // MySQL has no limit for idle transactions, only one for idle connections, and none for writing
        // statements. The longest that each takes.
        let [seconds, last] = [millis, last].map(|millis| millis.div_ceil(1000).min(31_536_000));
        let millis = millis.min(31_536_000_000);
        let statement = format!("{}.{:03}", millis / 1000, millis % 1000);
        // What an operator has set lower stays; zero is no limit, but for the wait for a lock. MySQL takes only what is a
        // whole number by its type.
        let lower = |name: &str, ours: u64| {
            format!("{name} = CAST(IF(@@{name} > 0 AND @@{name} < {ours}, @@{name}, {ours}) AS UNSIGNED)")
        };
        let _ = write!(
            text,
            ", SESSION innodb_lock_wait_timeout = CAST(LEAST(@@innodb_lock_wait_timeout, {seconds}) AS UNSIGNED)\
             /*M!100300 , SESSION {}, SESSION max_statement_time = \
             IF(@@max_statement_time > 0 AND @@max_statement_time < {statement}, @@max_statement_time, {statement}) */\
             /*!50708 , SESSION {}, SESSION {} */",
            lower("idle_transaction_timeout", last),
            lower("wait_timeout", last),
            lower("max_execution_time", millis.min(u32::MAX.into())),
        );
    }
    text
}

const IDENTIFY: &str =
    "SELECT CONNECTION_ID(), DATABASE(), CONCAT_WS(' ', @@hostname, @@port, @@server_id), UUID_SHORT()";

/// Raises a fence row, unless it is a newer one's.
fn update(row: &Row) -> String {
    let (token, attempt) = (Hex(&row.token), Hex(&row.attempt));
    format!(
        "UPDATE zklock_fence SET token = {token}, attempt = {attempt}, writer = {} \
         WHERE path = {} AND ensemble = {} AND (token < {token} OR (token = {token} AND attempt = {attempt}))",
        Hex(&row.writer),
        Hex(row.key.as_bytes()),
        Hex(&row.ensemble),
    )
}

/// Runs a text that begins with [`IDENTIFY`], notes its answer as soon as it is there, and returns how many rows the
/// last statement matched.
async fn identify(connection: &mut MySqlConnection, mark: Option<&Mark>, text: String) -> sqlx::Result<u64> {
    let since = Tick::now();
    let mut matched = 0;
    let mut answers = raw_sql(AssertSqlSafe(text)).fetch_many(connection);
    while let Some(answer) = poll_fn(|context| answers.as_mut().poll_next(context)).await {
        match answer? {
            Either::Right(row) => {
                if let Some(mark) = mark {
                    *mark.origin() = Some(Origin::read(&row, since)?);
                }
            }
            Either::Left(done) => matched = done.rows_affected(),
        }
    }
    Ok(matched)
}

/// What one of several statements has come to.
#[derive(Default)]
struct Answer {
    rows: Vec<MySqlRow>,
    matched: u64,
}

async fn answers(connection: &mut MySqlConnection, text: String) -> sqlx::Result<Vec<Answer>> {
    let (mut all, mut last) = (Vec::new(), Answer::default());
    let mut answers = raw_sql(AssertSqlSafe(text)).fetch_many(connection);
    while let Some(answer) = poll_fn(|context| answers.as_mut().poll_next(context)).await {
        match answer? {
            Either::Right(row) => last.rows.push(row),
            Either::Left(done) => {
                last.matched = done.rows_affected();
                all.push(std::mem::take(&mut last));
            }
        }
    }
    Ok(all)
}

/// The number of a server's error; its five letter state is shared by many.
fn number(error: &sqlx::Error) -> Option<u16> {
    error.as_database_error()?.try_downcast_ref::<MySqlDatabaseError>().map(MySqlDatabaseError::number)
}

impl Origin {
    /// From the columns of [`IDENTIFY`].
    fn read(row: &MySqlRow, since: Tick) -> sqlx::Result<Self> {
        Ok(Self {
            connection: row.try_get(0)?,
            database: row.try_get(1)?,
            server: row.try_get(2)?,
            short_id: row.try_get(3)?,
            since,
        })
    }

    /// The server's number and the second in which it was started; one more for each 2^24 short ids that it has given.
    fn started(&self) -> u64 {
        self.short_id >> 24
    }
}

impl Mark {
    fn origin(&self) -> MutexGuard<'_, Option<Origin>> {
        self.origin.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Bytes as a literal of which every character is known.
struct Hex<'a>(&'a [u8]);

impl std::fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("X'")?;
        for byte in self.0 {
            write!(f, "{byte:02x}")?;
        }
        f.write_str("'")
    }
}
