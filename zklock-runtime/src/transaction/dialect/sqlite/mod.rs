/// Raises a fence row, with the parameters of [`raising`].
macro_rules! raise {
    () => {
        "UPDATE zklock_fence SET token = $3, attempt = $4, writer = $5, \
         updated_at = CAST((julianday('now') - 2440587.5) * 86400000 AS integer) \
         WHERE path = $1 AND ensemble = $2 AND (token < $3 OR (token = $3 AND attempt = $4))"
    };
}

mod fence;
mod once;

use std::{
    path::Path,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use sqlx::{
    AssertSqlSafe, ConnectOptions, Connection, Row as _, SqlSafeStr, Sqlite, SqliteConnection, query,
    query_scalar, raw_sql,
    sqlite::{SqliteArguments, SqliteConnectOptions, SqliteTransactionManager},
};
use sqlx_core::transaction::TransactionManager;
use uuid::Uuid;

use crate::transaction::{
    database::{Driver, GUARD, Limits, MayRun, Options, Verdict, code, is_named},
    fence::{CLOSED, FLOOR, FenceTable, Row},
};

/// How a transaction is told to stop: it runs in this process, and asks.
pub struct Mark {
    may_run: MayRun,
    stopped: Arc<AtomicBool>,
    /// The session's own `busy_timeout`.
    patience: Mutex<Option<i64>>,
}

impl Driver for Sqlite {
    type Mark = Mark;

    const FENCE_TABLE: &'static str = "CREATE TABLE IF NOT EXISTS zklock_fence (
    path text NOT NULL PRIMARY KEY,
    ensemble blob NOT NULL,
    token blob NOT NULL,
    attempt blob NOT NULL,
    writer blob NOT NULL,
    updated_at integer NOT NULL DEFAULT (CAST((julianday('now') - 2440587.5) * 86400000 AS integer))
) WITHOUT ROWID";

    const COUNTS_AT_ONCE: bool = false;
    const IN_PROCESS: bool = true;
    const CREATES_WITHIN: bool = true;
    const ONE_WRITER: bool = true;

    fn mark(_: Uuid, may_run: MayRun) -> Mark {
        Mark { may_run, stopped: Arc::default(), patience: Mutex::new(None) }
    }

    async fn begin(connection: &mut SqliteConnection, mark: &Mark, limits: Limits) -> sqlx::Result<()> {
        heed_rollbacks(connection);
        let own: i64 = query_scalar("PRAGMA busy_timeout").fetch_one(&mut *connection).await?;
        *mark.patience() = Some(own);
        {
            let (stopped, may_run) = (mark.stopped.clone(), mark.may_run.clone());
            let mut handle = connection.lock_handle().await?;
            handle.set_progress_handler(STEPS, move || !stopped.load(Ordering::Relaxed) && may_run());
        }
        let millis =
            limits.millis().unwrap_or_else(|| own.unsigned_abs()).min(i32::MAX.unsigned_abs().into());
        // A wait for the write lock cannot be interrupted, so it is made of short ones.
        let text = format!(
            "PRAGMA busy_timeout = {}; BEGIN IMMEDIATE; PRAGMA busy_timeout = {millis}; SAVEPOINT {GUARD}",
            millis.min(100),
        );
        let mut waited = 0;
        loop {
            let text = AssertSqlSafe(text.clone()).into_sql_str();
            match SqliteTransactionManager::begin(connection, Some(text)).await {
                Err(error) if is_busy(&error) && waited < millis && mark.may_run() => waited += 100,
                outcome => return outcome,
            }
        }
    }

    async fn raise(connection: &mut SqliteConnection, _: Option<&Mark>, row: &Row) -> sqlx::Result<bool> {
        raising(raise!(), row).execute(connection).await.map(|done| done.rows_affected() == 1)
    }

    async fn identify(_: &mut SqliteConnection, _: &Mark) -> sqlx::Result<()> {
        Ok(())
    }

    async fn release_guard(
        connection: &mut SqliteConnection,
        remaining: Option<Duration>,
    ) -> sqlx::Result<()> {
        let mut text = String::new();
        if let Some(remaining) = remaining {
            // COMMIT waits for readers, and that wait cannot be interrupted either.
            text = format!(
                "PRAGMA busy_timeout = {}; ",
                remaining.as_millis().min(i32::MAX.unsigned_abs().into())
            );
        }
        text.push_str("RELEASE SAVEPOINT zklock_guard");
        raw_sql(AssertSqlSafe(text)).execute(connection).await.map(drop)
    }

    async fn return_to(connection: &mut SqliteConnection, savepoint: &str) -> sqlx::Result<()> {
        let text = format!("ROLLBACK TO SAVEPOINT {savepoint}");
        raw_sql(AssertSqlSafe(text)).execute(connection).await.map(drop)
    }

    async fn release(connection: &mut SqliteConnection, _: &str) -> sqlx::Result<()> {
        SqliteTransactionManager::commit(connection).await
    }

    async fn tidy(_: &mut SqliteConnection, _: &str) -> sqlx::Result<()> {
        Ok(())
    }

    fn is_no_savepoint(error: &sqlx::Error, savepoint: &str) -> bool {
        error.as_database_error().is_some_and(|error| {
            error.message().contains("no such savepoint") && is_named(error.message(), savepoint)
        })
    }

    fn interrupt(mark: &Mark) {
        mark.stopped.store(true, Ordering::Relaxed);
    }

    async fn let_run(connection: &mut SqliteConnection) -> sqlx::Result<()> {
        connection.lock_handle().await?.remove_progress_handler();
        Ok(())
    }

    async fn settle(connection: &mut SqliteConnection) -> sqlx::Result<()> {
        connection.ping().await
    }

    async fn plain_rollback(connection: &mut SqliteConnection) -> sqlx::Result<()> {
        match raw_sql("ROLLBACK").execute(connection).await {
            // No transaction is active: the database has rolled back by itself, or there never was one.
            Err(error) if code(&error).is_some_and(|code| code == "1") => Ok(()),
            outcome => outcome.map(drop),
        }
    }

    async fn restore(connection: &mut SqliteConnection, mark: &Mark) -> sqlx::Result<()> {
        Self::let_run(connection).await?;
        heed_rollbacks(connection);
        let patience = *mark.patience();
        if let Some(patience) = patience {
            let text = format!("PRAGMA busy_timeout = {patience}");
            raw_sql(AssertSqlSafe(text)).execute(connection).await?;
        }
        Ok(())
    }

    async fn stop(options: &SqliteConnectOptions, mark: &Mark, _: Option<&Row>) -> sqlx::Result<bool> {
        Self::interrupt(mark);
        // There is one writer at a time: to be it means that the other is over. Its owner has to let go of the
        // connection for that; no hand can be laid on a connection that somebody else has borrowed.
        let mut connection = options.clone().busy_timeout(WAIT).connect().await?;
        raw_sql("BEGIN IMMEDIATE; ROLLBACK").execute(&mut connection).await?;
        let _ = connection.close().await;
        Ok(true)
    }

    async fn resolve(options: &SqliteConnectOptions, _: &Mark, row: &Row) -> sqlx::Result<Option<Verdict>> {
        let mut connection = options.clone().busy_timeout(WAIT).connect().await?;
        raw_sql("BEGIN IMMEDIATE").execute(&mut connection).await?;
        let stored = Self::look(&mut connection, &row.table, &row.key).await?;
        let _ = connection.close().await;
        // To be the one writer shows the end, whatever became of the row.
        Ok(Some(stored.map_or(Verdict::Unknown, |stored| row.verdict(&stored))))
    }

    fn is_same_place(one: &SqliteConnectOptions, other: &SqliteConnectOptions) -> bool {
        if !is_shared(one) || !is_shared(other) {
            return false;
        }
        let (one, other) = (one.get_filename(), other.get_filename());
        // By whatever way the file is reached. A name in memory is no file, and is the same or not.
        one == other
            || matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
    }

    fn is_refusal(error: &sqlx::Error) -> bool {
        // 10, an I/O error, may strike on either side of the point at which a transaction is committed.
        primary(error).is_some_and(|code| code != 10)
    }

    fn is_conflict(_: &sqlx::Error) -> bool {
        false
    }

    fn is_missing_table(error: &sqlx::Error) -> bool {
        error.as_database_error().is_some_and(|error| error.message().contains("no such table: zklock_fence"))
    }

    fn is_forbidden(error: &sqlx::Error) -> bool {
        // SQLITE_READONLY; what is added to it is in the higher bytes.
        let number = code(error).and_then(|code| code.parse::<u32>().ok());
        number.is_some_and(|number| number & 0xff == 8)
    }
}

type Query = sqlx::query::Query<'static, Sqlite, SqliteArguments>;

/// A text that begins with `raise!()`, and its first five parameters.
fn raising(text: &'static str, row: &Row) -> Query {
    query(text)
        .bind(&row.key)
        .bind(&row.ensemble[..])
        .bind(&row.token[..])
        .bind(&row.attempt[..])
        .bind(&row.writer[..])
}

/// Whose tokens fenced the last transaction on a database, and the first half of the highest of them. `None` where there are none, or
/// where nobody can see them.
pub(crate) async fn last_fence(options: &SqliteConnectOptions) -> Option<(Uuid, i64)> {
    let options = options.clone().read_only(true).create_if_missing(false);
    let mut connection = options.connect().await.ok()?;
    let row = query(
        "SELECT ensemble, (SELECT max(token) FROM zklock_fence a WHERE a.ensemble = f.ensemble) \
         FROM zklock_fence f WHERE substr(path, 1, $1) <> $2 AND token <> $3 ORDER BY updated_at DESC LIMIT 1",
    )
    .bind(i64::try_from(FLOOR.len()).ok()?)
    .bind(FLOOR)
    .bind(&CLOSED[..])
    .fetch_optional(&mut connection)
    .await;
    let _ = connection.close().await;
    let row = row.ok()??;
    let ensemble = Uuid::from_slice(row.try_get(0).ok()?).ok()?;
    let token: &[u8] = row.try_get(1).ok()?;
    Some((ensemble, token.iter().take(4).fold(0, |run, byte| run << 8 | i64::from(*byte))))
}

/// Whoever drops a COMMIT or a rollback that is being carried out makes the driver ignore the next rollback without an answer,
/// taking it for that of the same transaction. Were it that of another one, what it was to undo would be committed.
fn heed_rollbacks(connection: &mut SqliteConnection) {
    if SqliteTransactionManager::get_transaction_depth(connection) == 0 {
        SqliteTransactionManager::start_rollback(connection);
    }
}

/// How many steps of a statement pass between two questions whether it may go on: some microseconds.
const STEPS: i32 = 1000;

/// How long connections of ours wait for the write lock.
const WAIT: Duration = Duration::from_secs(5);

/// Whether two connections with these options see one database: one in memory is each connection's own, if it is not
/// said otherwise.
fn is_shared(options: &Options<Sqlite>) -> bool {
    let name = options.get_filename();
    if name.as_os_str().is_empty() || name == Path::new(":memory:") {
        return false;
    }
    // Under another name: the driver's panics with one that is no host, such as those that it gives itself to databases in
    // memory.
    let url = options.clone().filename("name").to_url_lossy();
    let says = |key: &str, value: &str| url.query_pairs().any(|(k, v)| k == key && v == value);
    !says("mode", "memory") || says("cache", "shared")
}

fn primary(error: &sqlx::Error) -> Option<u32> {
    // The low byte; the rest says more of the same.
    code(error)?.parse::<u32>().ok().map(|code| code & 0xff)
}

fn is_busy(error: &sqlx::Error) -> bool {
    matches!(primary(error), Some(5 | 6))
}

impl Mark {
    fn patience(&self) -> std::sync::MutexGuard<'_, Option<i64>> {
        self.patience.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn may_run(&self) -> bool {
        !self.stopped.load(Ordering::Relaxed) && (self.may_run)()
    }
}

impl std::fmt::Debug for Mark {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mark").field("stopped", &self.stopped).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::Future,
        pin::pin,
        task::{Context, Waker},
    };

    use sqlx::{Connection as _, SqliteConnection, query_scalar};

    use super::*;
    use crate::transaction::tables::TABLE;

    /// Sends what `future` has to say, and does not wait for an answer.
    fn begin_and_drop(future: impl Future) {
        assert!(pin!(future).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }

    #[tokio::test]
    async fn a_rollback_that_nobody_waited_for_does_not_swallow_the_next_one() {
        let mut connection = SqliteConnection::connect("sqlite::memory:").await.unwrap();
        raw_sql("CREATE TABLE t (id integer)").execute(&mut connection).await.unwrap();
        SqliteTransactionManager::begin(&mut connection, None).await.unwrap();
        // The driver's thread is kept busy until the rollback has been left alone.
        begin_and_drop(
            raw_sql(
                "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000000) SELECT max(i) FROM n",
            )
            .execute(&mut connection),
        );
        begin_and_drop(SqliteTransactionManager::rollback(&mut connection));
        Sqlite::settle(&mut connection).await.unwrap();
        assert_eq!(SqliteTransactionManager::get_transaction_depth(&connection), 0);

        let mark = Sqlite::mark(uuid::Uuid::new_v4(), std::sync::Arc::new(|| true));
        Sqlite::restore(&mut connection, &mark).await.unwrap();
        let mut transaction = connection.begin().await.unwrap();
        raw_sql("INSERT INTO t VALUES (1)").execute(&mut *transaction).await.unwrap();
        drop(transaction);
        let left: i64 = query_scalar("SELECT count(*) FROM t").fetch_one(&mut connection).await.unwrap();
        assert_eq!(left, 0, "what was dropped is still there");
    }

    #[test]
    fn every_name_of_a_database_can_be_compared() {
        let parse = |url: &str| url.parse::<SqliteConnectOptions>().unwrap();
        for url in [
            "sqlite::memory:",
            "sqlite://a:b.db",
            "sqlite://[x].db",
            "sqlite://a b.db",
            "sqlite://x?mode=memory",
        ] {
            let options = parse(url);
            assert!(Sqlite::is_same_place(&options, &options.clone()), "{url}");
            assert!(!Sqlite::is_same_place(&options, &parse("sqlite::memory:")), "{url}");
        }
        let own = parse("sqlite://x?mode=memory&cache=private");
        assert!(!Sqlite::is_same_place(&own, &own.clone()), "each connection has one of its own");
    }

    #[tokio::test]
    async fn a_database_in_memory_outlives_the_care_of_its_fence() {
        let pool = sqlx::sqlite::SqlitePoolOptions::new()
            .max_connections(1)
            .connect("sqlite::memory:")
            .await
            .unwrap();
        Sqlite::create_table(&mut pool.acquire().await.unwrap(), TABLE).await.unwrap();
        let ensemble = crate::token::Ensemble::MEMORY;
        crate::transaction::clean_up(&pool, ensemble, Duration::ZERO).await.unwrap();
        crate::transaction::adopt(&pool, ensemble, None).await.unwrap();
        assert!(Sqlite::look(&mut pool.acquire().await.unwrap(), TABLE, "/a").await.unwrap().is_none());
    }
}
