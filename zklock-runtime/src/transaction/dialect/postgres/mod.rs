mod fence;
mod limits;
mod once;
mod outside;
mod raise;
mod take;

use std::{
    fmt::Write,
    future::Future,
    mem::ManuallyDrop,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use sqlx::{
    AssertSqlSafe, PgConnection, Postgres, Row as _, SqlSafeStr, Transaction,
    postgres::{PgConnectOptions, PgDatabaseError, PgSeverity, PgTransactionManager, types::Oid},
    raw_sql,
};
use sqlx_core::transaction::TransactionManager;
use uuid::Uuid;

use self::{fence::Text, limits::Unset, raise::default_may_be_serializable};
use crate::transaction::{
    Isolation,
    database::{Driver, GUARD, Limits, MayRun, Verdict, code, is_named, roll_back_all, unwind},
    fence::Row,
    tables::{Found, ONCE_TABLE, TABLE},
};

/// How a transaction is found again: by an advisory lock that it takes before anything that others could wait for, and
/// holds for as long as it holds that, whoever's process it runs in. Unlike a process id it cannot mean another
/// transaction, and it is known before the server has answered.
#[derive(Debug)]
pub struct Mark {
    key: i64,
    /// At SERIALIZABLE, who reads a table as a whole depends on all that others write to it, and the planner reads a small one
    /// so: told not to, until the row is raised, transactions of different paths have nothing to do with each other.
    by_index: AtomicBool,
    limits: Mutex<Unset>,
    origin: Mutex<Option<Origin>>,
    /// It was ended from outside while it was open, and its end was a rollback.
    undone: AtomicBool,
}

/// Where a transaction runs, as far as it has been told.
#[derive(Clone, Debug)]
struct Origin {
    /// When the server was started: tells it from another one behind the same address.
    server: i64,
    database: String,
    /// `None` without a fence: an id is given with the first write.
    xid: Option<i64>,
    /// The fence table. The search path of a pool's connections may be another than that of a fresh one.
    table: Option<Oid>,
    /// As whom it reads and writes, if not as who has logged in.
    role: Option<String>,
}

impl Driver for Postgres {
    type Mark = Mark;

    const FENCE_TABLE: &'static str = r#"CREATE TABLE IF NOT EXISTS zklock_fence (
    path text COLLATE "C" PRIMARY KEY,
    ensemble bytea NOT NULL,
    token bytea NOT NULL,
    attempt bytea NOT NULL,
    writer bytea NOT NULL,
    updated_at timestamptz NOT NULL DEFAULT now()
) WITH (fillfactor = 50)"#;

    const ENDS_SILENTLY: bool = false;
    const CREATES_WITHIN: bool = true;

    async fn find_tables(
        connection: &mut PgConnection,
        search_path: Option<&str>,
    ) -> sqlx::Result<Option<Found>> {
        let path =
            search_path.map_or("current_schemas(false)".to_owned(), |path| format!("{}::name[]", Text(path)));
        let schema = |table| {
            format!(
                "(SELECT quote_ident(s.name) FROM unnest(path) WITH ORDINALITY s(name, nth) WHERE EXISTS (SELECT FROM pg_class \
                 WHERE relname = '{table}' AND relnamespace = to_regnamespace(quote_ident(s.name)) AND relpersistence <> 't') \
                 ORDER BY nth LIMIT 1)"
            )
        };
        let text = format!(
            "SELECT current_database()::text, path::text, quote_ident(path[1]), {}, {} FROM (SELECT {path} AS path) given",
            schema(TABLE),
            schema(ONCE_TABLE)
        );
        let row = raw_sql(AssertSqlSafe(text)).fetch_one(connection).await?;
        let (database, search_path, new) = (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?);
        Ok(Some(Found { database, search_path, new, fence: row.try_get(3)?, once: row.try_get(4)? }))
    }

    async fn looks_elsewhere(connection: &mut PgConnection) -> sqlx::Result<bool> {
        let text = "SELECT setting <> reset_val FROM pg_settings WHERE name = 'search_path'";
        raw_sql(text).fetch_one(connection).await?.try_get(0)
    }

    fn mark(writer: Uuid, _: MayRun) -> Mark {
        let (high, low) = writer.as_u64_pair();
        // Both halves have bits that are the same in every id.
        let key = (high ^ low.rotate_left(32)).cast_signed();
        Mark {
            key,
            by_index: AtomicBool::new(false),
            limits: Mutex::default(),
            origin: Mutex::new(None),
            undone: AtomicBool::new(false),
        }
    }

    async fn begin(connection: &mut PgConnection, mark: &Mark, limits: Limits) -> sqlx::Result<()> {
        *mark.origin() = None;
        let is_serializable = limits
            .isolation
            .map_or_else(default_may_be_serializable, |isolation| isolation == Isolation::Serializable);
        let by_index = limits.fenced && is_serializable;
        mark.by_index.store(by_index, Ordering::Relaxed);
        *mark.limits() = Unset::new(limits, connection);
        let version = connection.server_version_num().unwrap_or(0);
        let checked = version >= 14_00_00 && !CHECK_IS_REFUSED.load(Ordering::Relaxed);
        match begin(connection, mark, limits, checked).await {
            Err(error) if checked && code(&error).is_some_and(|code| code == "22023") => {
                CHECK_IS_REFUSED.store(true, Ordering::Relaxed);
                raw_sql("ROLLBACK").execute(&mut *connection).await?;
                begin(connection, mark, limits, false).await
            }
            outcome => outcome,
        }
    }

    async fn raise(connection: &mut PgConnection, mark: Option<&Mark>, row: &Row) -> sqlx::Result<bool> {
        let raised = raise::bound(raise::text(mark, row), mark, row).fetch_optional(&mut *connection).await?;
        let Some(raised) = raised else { return Ok(false) };
        if let Some(mark) = mark {
            raise::note(connection, mark, &raised).await?;
        }
        Ok(true)
    }

    async fn raise_another(connection: &mut PgConnection, mark: &Mark, row: &Row) -> sqlx::Result<bool> {
        if mark.by_index.load(Ordering::Relaxed) {
            // The first one has given it back to the planner, and so does this one.
            raw_sql("SET LOCAL enable_seqscan = off").execute(&mut *connection).await?;
        }
        Self::raise(connection, Some(mark), row).await
    }

    async fn identify(connection: &mut PgConnection, mark: &Mark) -> sqlx::Result<()> {
        let told = raise::with_limits(raise::identify(mark), mark).fetch_one(&mut *connection).await?;
        raise::note_identity(connection, mark, &told).await
    }

    async fn release_guard(connection: &mut PgConnection, _: Option<Duration>) -> sqlx::Result<()> {
        // As `ask`, at half the cost. No earlier question of the transaction has this answer.
        let answer =
            raw_sql("RELEASE SAVEPOINT zklock_guard; SHOW max_index_keys").fetch_all(connection).await?;
        match &answer[..] {
            [row] if row.len() == 1 && row.try_column("max_index_keys").is_ok() => Ok(()),
            _ => Err(behind()),
        }
    }

    async fn return_to(connection: &mut PgConnection, savepoint: &str) -> sqlx::Result<()> {
        ask(connection, &format!("ROLLBACK TO SAVEPOINT {savepoint};")).await
    }

    fn is_no_savepoint(error: &sqlx::Error, savepoint: &str) -> bool {
        let Some(error) = error.as_database_error() else { return false };
        match error.code().as_deref() {
            Some("3B001") => is_named(error.message(), savepoint),
            // No transaction at all.
            Some("25P01") => true,
            _ => false,
        }
    }

    async fn plain_rollback(connection: &mut PgConnection) -> sqlx::Result<()> {
        ask(connection, "ROLLBACK;").await
    }

    async fn roll_back(connection: &mut PgConnection) -> sqlx::Result<()> {
        let depth = PgTransactionManager::get_transaction_depth(connection);
        if depth == 0 {
            return roll_back_all::<Self>(connection).await;
        }
        // All of it travels in one message with the question whether the connection answers what it is asked: the pool's
        // next borrower relies on that.
        unwind::<Self>(connection, 0);
        let mut tries = depth + 2;
        loop {
            match ask(connection, "").await {
                // What was cut off before, or a savepoint that is gone, answers first.
                Err(sqlx::Error::Database(_)) if tries > 0 => tries -= 1,
                outcome => return outcome,
            }
        }
    }

    fn is_undone(mark: &Mark) -> bool {
        mark.undone.load(Ordering::Relaxed)
    }

    async fn savepoint(connection: &mut PgConnection) -> sqlx::Result<()> {
        // A transaction that has failed refuses this, and is left as it is.
        ask(connection, "").await?;
        PgTransactionManager::begin(connection, None).await
    }

    async fn release(connection: &mut PgConnection, savepoint: &str) -> sqlx::Result<()> {
        ask(connection, &format!("RELEASE SAVEPOINT {savepoint}; SAVEPOINT {savepoint};")).await
    }

    async fn tidy(connection: &mut PgConnection, savepoint: &str) -> sqlx::Result<()> {
        PgTransactionManager::start_rollback(connection);
        // Those that are left standing are nested in each other.
        let text = format!("RELEASE SAVEPOINT {savepoint}");
        raw_sql(AssertSqlSafe(text)).execute(connection).await.map(drop)
    }

    async fn nested(connection: &mut PgConnection) -> sqlx::Result<Transaction<'_, Self>> {
        or_forgotten(Transaction::begin(connection, None)).await
    }

    async fn cancel(options: &PgConnectOptions, mark: &Mark) -> sqlx::Result<()> {
        outside::cancel(options, mark).await
    }

    async fn stop(options: &PgConnectOptions, mark: &Mark, _: Option<&Row>) -> sqlx::Result<bool> {
        outside::stop(options, mark).await
    }

    async fn resolve(options: &PgConnectOptions, mark: &Mark, row: &Row) -> sqlx::Result<Option<Verdict>> {
        outside::resolve(options, mark, row).await
    }

    fn is_same_place(one: &PgConnectOptions, other: &PgConnectOptions) -> bool {
        let place = |options: &PgConnectOptions| {
            let (socket, host) = (options.get_socket().cloned(), options.get_host().to_owned());
            // A pooler in between may choose the server by the user.
            let user = options.get_username().to_owned();
            (socket, host, options.get_port(), options.get_database().map(str::to_owned), user)
        };
        place(one) == place(other)
    }

    fn is_same_database(one: &Mark, other: &Mark) -> bool {
        let told =
            |mark: &Mark| mark.origin().as_ref().map(|origin| (origin.server, origin.database.clone()));
        told(one).is_some_and(|one| told(other) == Some(one))
    }

    fn is_refusal(error: &sqlx::Error) -> bool {
        let Some(error) = error.as_database_error() else { return false };
        // What ends the connection may come after the commit as well as before. A pooler that has lost the server says so
        // by an error like any other: of a connection, of the operator, of the system, of its own. 40003 says that it is not
        // known whether the statement was completed.
        let is_of_the_link =
            |code: &str| ["08", "57P", "58", "XX", "40003"].iter().any(|class| code.starts_with(class));
        error
            .try_downcast_ref::<PgDatabaseError>()
            .is_some_and(|error| error.severity() == PgSeverity::Error && !is_of_the_link(error.code()))
    }

    fn is_conflict(error: &sqlx::Error) -> bool {
        code(error).is_some_and(|code| code == "40001" || code == "40P01")
    }

    fn is_missing_table(error: &sqlx::Error) -> bool {
        code(error).is_some_and(|code| code == "42P01")
    }

    fn is_forbidden(error: &sqlx::Error) -> bool {
        // No right; no schema to create it in.
        code(error).is_some_and(|code| code == "42501" || code == "3F000")
    }
}

/// Runs statements, and has a word of our own answered after them.
///
/// The driver takes whatever comes next for the answer to its last question. A COPY that the body has neither finished nor
/// aborted, or whose end it has not waited for, leaves an answer too many behind: from then on each question gets the answer to
/// the one before, and a COMMIT that was refused would look like a success.
async fn ask(connection: &mut PgConnection, statements: &str) -> sqlx::Result<()> {
    let word = Uuid::new_v4().simple().to_string();
    // Neither of the two is planned, so that they cost half of what a SELECT does.
    let text = AssertSqlSafe(format!("{statements} SET LOCAL zklock.word = '{word}'; SHOW zklock.word"));
    let answer = raw_sql(text).fetch_all(connection).await?;
    match answer.last().map(|row| row.try_get::<&str, _>(0)) {
        Some(Ok(answer)) if answer == word => Ok(()),
        _ => Err(behind()),
    }
}

fn behind() -> sqlx::Error {
    sqlx::Error::Protocol(
        "the connection is an answer behind: a COPY was neither finished nor aborted, or its answer was not read".into(),
    )
}

/// Servers on some systems cannot watch their clients. Remembered for the whole process: without it a transaction of
/// a client that is gone ends a little later, and nothing else changes.
static CHECK_IS_REFUSED: AtomicBool = AtomicBool::new(false);

async fn begin(
    connection: &mut PgConnection,
    mark: &Mark,
    limits: Limits,
    checked: bool,
) -> sqlx::Result<()> {
    let mut text = String::with_capacity(160);
    text.push_str("BEGIN");
    // Writing to a string does not fail.
    if let Some(isolation) = limits.isolation {
        let _ = write!(text, " ISOLATION LEVEL {}", isolation.sql());
    }
    if mark.by_index.load(Ordering::Relaxed) {
        text.push_str("; SET LOCAL enable_seqscan = off");
    }
    if checked {
        text.push_str("; SET LOCAL client_connection_check_interval = 50");
    }
    if !limits.fenced {
        let _ = write!(text, "; SELECT pg_advisory_xact_lock({})", mark.key);
    }
    let _ = write!(text, "; SAVEPOINT {GUARD}");
    PgTransactionManager::begin(connection, Some(AssertSqlSafe(text).into_sql_str())).await
}

impl Mark {
    fn origin(&self) -> std::sync::MutexGuard<'_, Option<Origin>> {
        self.origin.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn limits(&self) -> std::sync::MutexGuard<'_, Unset> {
        self.limits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As the server lists it.
    fn halves(&self) -> (i64, i64) {
        let key = self.key.cast_unsigned();
        ((key >> 32).cast_signed(), (key & u64::from(u32::MAX)).cast_signed())
    }
}

/// Begins the driver's own kind of transaction inside of another one. When it is dropped before its end, the driver's own
/// future rolls back twice, and with that the outer transaction. Forgotten instead, it stays counted, until whoever ends what
/// is around it rolls back all that is deeper.
async fn or_forgotten<T>(future: impl Future<Output = sqlx::Result<T>>) -> sqlx::Result<T> {
    let mut savepoint = Forgotten(Some(ManuallyDrop::new(Box::pin(future))));
    let outcome = match &mut savepoint.0 {
        Some(future) => future.as_mut().await,
        // Taken by `finished` only.
        None => Err(sqlx::Error::BeginFailed),
    };
    savepoint.finished();
    outcome
}

/// A future that is forgotten when it is dropped before its end.
struct Forgotten<F>(Option<ManuallyDrop<F>>);

impl<F> Forgotten<F> {
    fn finished(mut self) {
        if let Some(future) = self.0.take() {
            drop(ManuallyDrop::into_inner(future));
        }
    }
}
