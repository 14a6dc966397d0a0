use std::{
    fmt::Write,
    future::poll_fn,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use sqlx::{
    AssertSqlSafe, ConnectOptions, Connection, Either, MySql, MySqlConnection, Row as _, SqlSafeStr,
    mysql::{MySqlConnectOptions, MySqlDatabaseError, MySqlRow, MySqlTransactionManager},
    query, raw_sql,
};
use sqlx_core::transaction::TransactionManager;
use uuid::Uuid;

use super::{
    database::{Driver, GUARD, Limits, MayRun, Reads, Sight, Verdict, is_named},
    fence::{Row, Stored},
};
use crate::clock::Tick;

mod fence;
mod once;
mod snapshot;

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
    /// In which second it was started, together with its number.
    started: u64,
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

    fn before_begin(limits: Limits) -> (String, &'static str) {
        (set_limits(limits), RESTORE)
    }

    async fn begin(connection: &mut MySqlConnection, mark: &Mark, limits: Limits) -> sqlx::Result<()> {
        *mark.origin() = None;
        if limits.is_begun {
            // It has its limits already.
            let text = AssertSqlSafe(format!("SAVEPOINT {GUARD}")).into_sql_str();
            return MySqlTransactionManager::begin(connection, Some(text)).await;
        }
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
        let Some(origin) = mark.origin().clone() else { return Ok(()) };
        let mut connection = connect(options).await?;
        if seen_by(&mut connection, &origin).await? == Seen::Connection {
            raw_sql(AssertSqlSafe(format!("KILL QUERY {}", origin.connection)))
                .execute(&mut connection)
                .await?;
        }
        let _ = connection.close().await;
        Ok(())
    }

    async fn stop(options: &MySqlConnectOptions, mark: &Mark, row: Option<&Row>) -> sqlx::Result<bool> {
        let mut connection = connect(options).await?;
        let origin = mark.origin().clone();
        let mut confirmed = false;
        let mut seen = Seen::Rows;
        if let Some(origin) = &origin {
            seen = seen_by(&mut connection, origin).await?;
            if seen == Seen::Connection {
                let killed = raw_sql(AssertSqlSafe(format!("KILL {}", origin.connection)));
                match killed.execute(&mut connection).await {
                    // 1094: it was gone already.
                    Err(error) if number(&error) != Some(1094) => return Err(error),
                    _ => {}
                }
                // It is listed until all is undone, which may take a while after KILL has returned. One that is not
                // listed on its own server is over as well.
                confirmed = loop {
                    match is_over(&mut connection, origin.connection).await? {
                        Some(false) => tokio::time::sleep(Duration::from_millis(2)).await,
                        over => break over.is_some(),
                    }
                };
            }
        }
        if let (Some(row), false, Seen::Connection | Seen::Rows) = (row, confirmed, seen) {
            // The row is locked from the first statement to the end.
            let database = origin.and_then(|origin| origin.database);
            confirmed = locked(&mut connection, row, database.as_deref()).await?.is_some();
        }
        let _ = connection.close().await;
        Ok(confirmed)
    }

    async fn resolve(options: &MySqlConnectOptions, mark: &Mark, row: &Row) -> sqlx::Result<Option<Verdict>> {
        let Some(origin) = mark.origin().clone() else { return Ok(None) };
        let mut connection = connect(options).await?;
        let stored = locked(&mut connection, row, origin.database.as_deref()).await?;
        let seen = seen_by(&mut connection, &origin).await?;
        // A row that is not found, as in another database, was not waited for either.
        let mut verdict = stored.map(|stored| row.verdict(&stored));
        if verdict == Some(Verdict::NotCommitted) && keeps_some(&mut connection).await? {
            verdict = Some(Verdict::Unknown);
        }
        let _ = connection.close().await;
        Ok(verdict.filter(|&verdict| verdict == Verdict::Committed || seen != Seen::Nothing))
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
            origin.as_ref().map(|told| (told.server.clone(), told.started, told.database.clone()))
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

/// The upper part of a short id is made of the server's number and of the second in which it was started.
const IDENTIFY: &str = "SELECT CONNECTION_ID(), DATABASE(), CONCAT_WS(' ', @@hostname, @@port, @@server_id), \
                        UUID_SHORT() >> 24";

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
                let origin = Origin {
                    connection: row.try_get(0)?,
                    database: row.try_get(1)?,
                    server: row.try_get(2)?,
                    started: row.try_get(3)?,
                    since,
                };
                if let Some(mark) = mark {
                    *mark.origin() = Some(origin);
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

/// A connection of our own, whatever the settings of the server are.
async fn connect(options: &MySqlConnectOptions) -> sqlx::Result<MySqlConnection> {
    let mut connection = options.connect().await?;
    raw_sql(
        "SET SESSION innodb_lock_wait_timeout = 5; SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
    )
    .execute(&mut connection)
    .await?;
    Ok(connection)
}

/// What another connection has to do with a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Seen {
    /// Its connection, by the number.
    Connection,
    /// What it does to rows. The number is that of somebody else: the server was started again since, or a proxy in between
    /// has numbers of its own, and takes `KILL` to mean those.
    Rows,
    /// Nothing: it is on another server, of a cluster, say. Rows are not locked there for those who write here, and what was
    /// committed here may arrive there later.
    Nothing,
}

async fn seen_by(connection: &mut MySqlConnection, origin: &Origin) -> sqlx::Result<Seen> {
    let row = raw_sql(IDENTIFY).fetch_one(&mut *connection).await?;
    if row.try_get::<String, _>(2)? != origin.server {
        return Ok(Seen::Nothing);
    }
    // A proxy answers this by itself if it is asked in just these words.
    let told = raw_sql("SELECT CONNECTION_ID()").fetch_one(&mut *connection).await?;
    if told.try_get::<u64, _>(0)? != row.try_get::<u64, _>(0)? {
        return Ok(Seen::Rows);
    }
    let row = raw_sql("SHOW GLOBAL STATUS LIKE 'Uptime'").fetch_one(connection).await?;
    let seconds = row.try_get::<String, _>(1)?.parse().unwrap_or(0);
    // It counts whole seconds.
    let is_same = Duration::from_secs(seconds) + Duration::from_secs(2) >= origin.since.elapsed();
    Ok(if is_same { Seen::Connection } else { Seen::Rows })
}

/// Whether all that was done on a connection has been undone, or committed. `None` where the server does not say.
///
/// MySQL takes a connection out of the list at once, and goes on undoing. There is a second list, from 8.0.22 on, which has
/// it to the end, and is empty where the server keeps no such records.
async fn is_over(connection: &mut MySqlConnection, id: u64) -> sqlx::Result<Option<bool>> {
    let text = format!(
        "SELECT 1 /*!50700 - 1 */ /*!80022 + @@performance_schema */, \
         (SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE ID = {id}) \
         /*!80022 + (SELECT COUNT(*) FROM performance_schema.processlist WHERE ID = {id}) */"
    );
    let row = raw_sql(AssertSqlSafe(text)).fetch_one(connection).await?;
    let (says, listed): (i64, i64) = (row.try_get_unchecked(0)?, row.try_get_unchecked(1)?);
    Ok(if listed > 0 { Some(false) } else { (says > 0).then_some(true) })
}

/// Whether there are tables without transactions: what they got stands after a rollback, and nobody can be asked any more
/// whether they got something.
async fn keeps_some(connection: &mut MySqlConnection) -> sqlx::Result<bool> {
    let text = "SELECT 1 FROM information_schema.TABLES WHERE TABLE_TYPE = 'BASE TABLE' \
                AND ENGINE IN (SELECT ENGINE FROM information_schema.ENGINES WHERE TRANSACTIONS <> 'YES') \
                AND TABLE_SCHEMA NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema') LIMIT 1";
    Ok(raw_sql(text).fetch_optional(connection).await?.is_some())
}

/// The row, when nobody's transaction has it any more.
async fn locked(
    connection: &mut MySqlConnection,
    row: &Row,
    database: Option<&str>,
) -> sqlx::Result<Option<Stored>> {
    query(
        "SELECT ensemble, token, attempt, writer FROM zklock_fence \
         WHERE path = ? AND (? IS NULL OR DATABASE() = ?) FOR UPDATE",
    )
    .bind(row.key.as_bytes())
    .bind(database)
    .bind(database)
    .fetch_optional(connection)
    .await?
    .as_ref()
    .map(Stored::read)
    .transpose()
}

/// The number of a server's error; its five letter state is shared by many.
fn number(error: &sqlx::Error) -> Option<u16> {
    error.as_database_error()?.try_downcast_ref::<MySqlDatabaseError>().map(MySqlDatabaseError::number)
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

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    };

    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
    };

    use super::*;

    /// Passes everything on, but has numbers of its own for connections, as `ProxySQL` does. Returns its port, and whether
    /// somebody was killed by way of it.
    async fn proxy(server: u16) -> (u16, Arc<AtomicBool>) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let killed = Arc::new(AtomicBool::new(false));
        let kills = killed.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let server = TcpStream::connect(("127.0.0.1", server)).await.unwrap();
                tokio::spawn(pass_on(client, server, kills.clone()));
            }
        });
        (port, killed)
    }

    async fn pass_on(mut client: TcpStream, mut server: TcpStream, kills: Arc<AtomicBool>) {
        let (mut asked, mut answered) = ([0; 8192], [0; 8192]);
        let mut is_asked = false;
        loop {
            tokio::select! {
                Ok(length @ 1..) = client.read(&mut asked) => {
                    let text = &asked[..length];
                    is_asked = text.ends_with(b"\x03SELECT CONNECTION_ID()");
                    kills.fetch_or(text.windows(5).any(|text| text == b"KILL "), Ordering::SeqCst);
                    server.write_all(text).await.unwrap();
                }
                Ok(length @ 1..) = server.read(&mut answered) => {
                    let answer = &mut answered[..length];
                    if let (true, Some(digit)) = (is_asked, answer.iter_mut().rfind(|byte| byte.is_ascii_digit())) {
                        *digit = if *digit == b'9' { b'8' } else { *digit + 1 };
                    }
                    client.write_all(answer).await.unwrap();
                }
                else => return,
            }
        }
    }

    #[tokio::test]
    async fn nobody_is_killed_where_a_proxy_has_numbers_of_its_own() {
        let server = zklock_testkit::MariaDb::shared().await.unwrap();
        let options: MySqlConnectOptions = server.create_database("numbers").await.unwrap().parse().unwrap();
        let (port, killed) = proxy(options.get_port()).await;
        for (options, is_killed) in [(options.clone().port(port), false), (options, true)] {
            let mark = MySql::mark(Uuid::new_v4(), std::sync::Arc::new(|| true));
            let mut connection = options.connect().await.unwrap();
            MySql::identify(&mut connection, &mark).await.unwrap();
            MySql::cancel(&options, &mark).await.unwrap();
            assert_eq!(MySql::stop(&options, &mark, None).await.unwrap(), is_killed);
            assert_eq!(connection.ping().await.is_err(), is_killed);
        }
        assert!(!killed.load(Ordering::SeqCst));
    }
}
