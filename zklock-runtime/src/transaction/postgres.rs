mod fence;
mod once;

use std::{
    fmt::Write,
    future::Future,
    mem::ManuallyDrop,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU8, Ordering},
    },
    time::Duration,
};

use sqlx::{
    AssertSqlSafe, ConnectOptions, Connection, PgConnection, Postgres, Row as _, SqlSafeStr, Transaction,
    postgres::{PgConnectOptions, PgDatabaseError, PgSeverity, PgTransactionManager},
    query, query_scalar, raw_sql,
};
use sqlx_core::transaction::TransactionManager;
use uuid::Uuid;

use super::{
    Isolation,
    database::{Driver, GUARD, Limits, MayRun, Verdict, code, is_named, roll_back_all, unwind},
    fence::{Row, Stored, TABLE},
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
    /// How long a statement may take, and how long it may be idle, as the server writes them. `0` for no limit.
    limits: Mutex<[String; 2]>,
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
    table: Option<i64>,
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
        // Whoever ends it from outside at the end of the grace time comes first: he can say what became of it.
        let last = limits.last_millis().map(|millis| millis.saturating_add(500));
        *mark.limits() = [limits.millis(), last].map(|millis| {
            // The longest that the settings take.
            millis.map_or_else(
                || "0".to_owned(),
                |millis| format!("{}ms", millis.min(i32::MAX.unsigned_abs().into())),
            )
        });
        let version = connection.server_version_num().unwrap_or(0);
        // One that is begun has it already.
        let checked = !limits.is_begun && version >= 14_00_00 && !CHECK_IS_REFUSED.load(Ordering::Relaxed);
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
        // The condition is looked at before the row is waited for, so that it can be stopped while it waits. It does not
        // wait itself: whoever has the lock of the mark already is about to stop us. A SELECT of its own in the batch of
        // BEGIN would cost a tenth of a transaction, to be parsed and planned each time.
        let by_index = mark.is_some_and(|mark| mark.by_index.load(Ordering::Relaxed));
        // Whoever joins a transaction leaves its limits alone.
        let [statement, idle] =
            mark.map_or_else(|| ["0", "0"].map(str::to_owned), |mark| mark.limits().clone());
        let text = if by_index { RAISE_BY_INDEX } else { RAISE }.replacen(TABLE, &row.table, 1);
        let raised = query(AssertSqlSafe(text))
            .bind(&row.key)
            .bind(&row.ensemble[..])
            .bind(&row.token[..])
            .bind(&row.attempt[..])
            .bind(&row.writer[..])
            .bind(mark.map(|mark| mark.key))
            .bind(statement)
            .bind(idle)
            .fetch_optional(connection)
            .await?;
        let Some(raised) = raised else { return Ok(false) };
        if let Some(mark) = mark {
            note_default(by_index, raised.try_get::<&str, _>(4)? == "serializable");
            *mark.origin() = Some(Origin {
                server: raised.try_get(0)?,
                xid: Some(raised.try_get(1)?),
                table: Some(raised.try_get(2)?),
                database: raised.try_get(3)?,
                role: raised.try_get(5)?,
            });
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
        let [statement, idle] = mark.limits().clone();
        let told = query(IDENTIFY).bind(statement).bind(idle).fetch_one(connection).await?;
        let (server, database) = (told.try_get(0)?, told.try_get(1)?);
        *mark.origin() = Some(Origin { server, database, xid: None, table: None, role: None });
        Ok(())
    }

    async fn release_guard(connection: &mut PgConnection, _: Option<Duration>) -> sqlx::Result<()> {
        ask(connection, "RELEASE SAVEPOINT zklock_guard;").await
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
        let mut connection = connect(options).await?;
        signal(&mut connection, "pg_cancel_backend", mark).await?;
        leave(connection).await;
        Ok(())
    }

    async fn stop(options: &PgConnectOptions, mark: &Mark, _: Option<&Row>) -> sqlx::Result<bool> {
        let mut connection = connect(options).await?;
        let found = signal(&mut connection, "pg_terminate_backend", mark).await?;
        // Granted when the transaction is over, and not before. Shared, so that others who stop it are not taken for it.
        query("SELECT pg_advisory_xact_lock_shared($1)").bind(mark.key).execute(&mut connection).await?;
        let origin = mark.origin().clone();
        if let (1.., Some(Origin { xid: Some(xid), .. })) = (found, &origin) {
            // It had its lock when it was ended: whatever the body did was done in it.
            let is_undone = status(&mut connection, *xid).await?.as_deref() == Some("aborted");
            mark.undone.store(is_undone, Ordering::Relaxed);
        }
        let confirmed = match origin {
            Some(Origin { server, .. }) if found == 0 => {
                server == query_scalar::<_, i64>(SERVER).fetch_one(&mut connection).await?
            }
            // Found; or its first statement was not answered, so that no body has begun in it: nothing will come of it, on
            // whatever server it is.
            _ => true,
        };
        leave(connection).await;
        Ok(confirmed)
    }

    async fn resolve(options: &PgConnectOptions, mark: &Mark, row: &Row) -> sqlx::Result<Option<Verdict>> {
        let Some(origin) = mark.origin().clone() else { return Ok(None) };
        let mut connection = connect(options).await?;
        let mut verdict = None;
        // An id means something to the server that gave it, and to no other.
        if let Some(xid) = origin.xid
            && origin.server == query_scalar::<_, i64>(SERVER).fetch_one(&mut connection).await?
        {
            // Granted when the transaction is over.
            let over = query("SELECT pg_advisory_xact_lock_shared($1)").bind(mark.key);
            match over.execute(&mut connection).await {
                Err(error) if code(&error).is_some_and(|code| code == "55P03") => return Ok(None),
                outcome => outcome.map(drop)?,
            }
            verdict = match status(&mut connection, xid).await?.as_deref() {
                Some("committed") => Some(Verdict::Committed),
                Some("aborted") => Some(Verdict::NotCommitted),
                _ => None,
            };
        }
        if verdict.is_none() {
            // The row was raised within the transaction. One that is not found was not waited for either.
            verdict = locked(&mut connection, row, &origin).await?.map(|stored| row.verdict(&stored));
        }
        leave(connection).await;
        Ok(verdict)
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
        _ => Err(sqlx::Error::Protocol(
            "the connection is an answer behind: a COPY was neither finished nor aborted, or its answer was not read".into(),
        )),
    }
}

/// Lowers the session's limits to those of the lock, and leaves those alone that an operator, a role or a database has set
/// lower. Here and not in BEGIN, where each would be a statement of its own: nobody waits yet for a transaction that has no row.
macro_rules! limits {
    ($statement:literal, $idle:literal) => {
        concat!(
            limits!("statement_timeout" to $statement), ", ",
            limits!("lock_timeout" to $statement), ", ",
            limits!("idle_in_transaction_session_timeout" to $idle), ", ",
            // From PostgreSQL 17 on.
            limits!("transaction_timeout" to $idle)
        )
    };
    ($name:literal to $limit:literal) => {
        concat!(
            "CASE WHEN ", $limit, "::text <> '0' AND current_setting('", $name, "', true)::interval ",
            "NOT BETWEEN '1ms' AND ", $limit, "::text::interval THEN set_config('", $name, "', ", $limit, "::text, true) END"
        )
    };
}

const IDENTIFY: &str = concat!(
    "SELECT (date_part('epoch', pg_postmaster_start_time()) * 1000000)::int8, current_database()::text, ",
    limits!("$1", "$2")
);

macro_rules! raise {
    ($and:literal) => {
        concat!(
            "UPDATE zklock_fence SET token = $3, attempt = $4, writer = $5, updated_at = now() ",
            "WHERE path = $1 AND ensemble = $2 AND (token < $3 OR (token = $3 AND attempt = $4)) ",
            "AND pg_try_advisory_xact_lock($6) IS NOT FALSE ",
            "RETURNING (date_part('epoch', pg_postmaster_start_time()) * 1000000)::int8, txid_current(), ",
            "tableoid::int8, current_database()::text, current_setting('transaction_isolation'), ",
            "NULLIF(current_setting('role'), 'none'), ",
            limits!("$7", "$8"),
            $and
        )
    };
}

const RAISE: &str = raise!("");
/// Gives the planner back, for the body, what BEGIN took from it.
const RAISE_BY_INDEX: &str = raise!(", set_config('enable_seqscan', NULL, true)");

/// Whether transactions that do not say their isolation may be at the strictest, as roles, databases and pools can have it.
/// Told by the first, and for the whole process: where it is wrong of one pool, some statements are planned anew.
static DEFAULT: AtomicU8 = AtomicU8::new(UNKNOWN);
const UNKNOWN: u8 = 0;
const LESS: u8 = 1;
const SERIALIZABLE: u8 = 2;

fn default_may_be_serializable() -> bool {
    DEFAULT.load(Ordering::Relaxed) != LESS
}

/// Who says it is always sent on by the index, so what is not, and is at the strictest, has it by default.
fn note_default(by_index: bool, is_serializable: bool) {
    match (by_index, is_serializable) {
        (false, true) => DEFAULT.store(SERIALIZABLE, Ordering::Relaxed),
        (true, false) => {
            // Seen once is enough.
            let _ = DEFAULT.compare_exchange(UNKNOWN, LESS, Ordering::Relaxed, Ordering::Relaxed);
        }
        (true, true) | (false, false) => {}
    }
}

const SERVER: &str = "SELECT (date_part('epoch', pg_postmaster_start_time()) * 1000000)::int8";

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
    if !limits.is_begun {
        text.push_str("BEGIN");
    }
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

/// A connection of our own, in a transaction whose settings are ours whatever those of the role and the database are. It leaves
/// none behind: a pooler may give the server's side of it to somebody else.
async fn connect(options: &PgConnectOptions) -> sqlx::Result<PgConnection> {
    const LIMITS: &str = "; SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = 5000";
    // Without names for statements: a pooler may have another server's side for each transaction.
    let mut connection = options.clone().statement_cache_capacity(0).connect().await?;
    let begin = |access| AssertSqlSafe(format!("BEGIN ISOLATION LEVEL READ COMMITTED{access}{LIMITS}"));
    match raw_sql(begin(" READ WRITE")).execute(&mut connection).await {
        // A standby, on which nobody writes.
        Err(sqlx::Error::Database(_)) => {
            raw_sql("ROLLBACK").execute(&mut connection).await?;
            raw_sql(begin("")).execute(&mut connection).await?;
        }
        outcome => outcome.map(drop)?,
    }
    Ok(connection)
}

async fn leave(mut connection: PgConnection) {
    // Whatever comes of it, the server undoes the transaction.
    let _ = raw_sql("ROLLBACK").execute(&mut connection).await;
    let _ = connection.close().await;
}

/// Calls a function of the server on the process that the transaction runs in. Returns how many were found.
///
/// Not on one whose COMMIT waits for a standby: told to stop, it gives up that wait, and what is committed here alone would
/// look like what is safe.
async fn signal(connection: &mut PgConnection, function: &str, mark: &Mark) -> sqlx::Result<i64> {
    let (class, object) = mark.halves();
    let text = format!(
        "SELECT count({function}(pid)) FROM pg_locks JOIN pg_stat_activity USING (pid) \
         WHERE wait_event IS DISTINCT FROM 'SyncRep' AND locktype = 'advisory' AND mode = 'ExclusiveLock' AND granted \
         AND database = (SELECT oid FROM pg_database WHERE datname = current_database()) \
         AND classid::int8 = $1 AND objid::int8 = $2 AND objsubid = 1"
    );
    query_scalar(AssertSqlSafe(text)).bind(class).bind(object).fetch_one(connection).await
}

/// What became of a transaction, by its id.
async fn status(connection: &mut PgConnection, xid: i64) -> sqlx::Result<Option<String>> {
    query_scalar("SELECT txid_status($1)").bind(xid).fetch_one(connection).await
}

/// The row, when nobody's transaction has it any more: in the table that it was raised in, and as who raised it. What a pool sets
/// on its connections, this one does not have.
async fn locked(connection: &mut PgConnection, row: &Row, origin: &Origin) -> sqlx::Result<Option<Stored>> {
    let table: Option<String> = query_scalar("SELECT oid::regclass::text FROM pg_class WHERE oid::int8 = $1")
        .bind(origin.table)
        .fetch_optional(&mut *connection)
        .await?;
    let Some(table) = table else { return Ok(None) };
    if let Some(role) = &origin.role {
        query("SELECT set_config('role', $1, true)").bind(role).execute(&mut *connection).await?;
    }
    let text = format!("SELECT ensemble, token, attempt, writer FROM {table} WHERE path = $1 FOR UPDATE");
    query(AssertSqlSafe(text))
        .bind(&row.key)
        .fetch_optional(connection)
        .await?
        .as_ref()
        .map(Stored::read)
        .transpose()
}

impl Mark {
    fn origin(&self) -> std::sync::MutexGuard<'_, Option<Origin>> {
        self.origin.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn limits(&self) -> std::sync::MutexGuard<'_, [String; 2]> {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A pooler gives the server's side of a connection to the next client once its transaction is over.
    #[tokio::test]
    async fn connections_of_our_own_leave_no_settings_behind() {
        let server = zklock_testkit::Postgres::shared().await.unwrap();
        let options: PgConnectOptions = server.create_database("settings").await.unwrap().parse().unwrap();
        let settings = "SELECT concat_ws(' ', current_setting('statement_timeout'), current_setting('lock_timeout'), \
                        current_setting('transaction_isolation'), current_setting('transaction_read_only'))";
        let options = options.options([
            ("statement_timeout", "30s"),
            ("default_transaction_isolation", "serializable"),
            ("default_transaction_read_only", "on"),
        ]);
        let mut ours = connect(&options).await.unwrap();
        let set: String = query_scalar(settings).fetch_one(&mut ours).await.unwrap();
        assert_eq!(set, "0 5s read committed off");
        raw_sql("COMMIT").execute(&mut ours).await.unwrap();
        let left: String = query_scalar(settings).fetch_one(&mut ours).await.unwrap();
        assert_eq!(left, "30s 0 serializable on");
    }
    /// The reaper, a joined call and a rollback may all do so at once.
    #[tokio::test]
    async fn those_who_stop_one_transaction_do_not_stop_each_other() {
        let server = zklock_testkit::Postgres::shared().await.unwrap();
        let options: PgConnectOptions = server.create_database("stops").await.unwrap().parse().unwrap();
        let mark = Postgres::mark(Uuid::new_v4(), std::sync::Arc::new(|| true));
        let mut first = connect(&options).await.unwrap();
        let granted = query("SELECT pg_advisory_xact_lock_shared($1)").bind(mark.key);
        granted.execute(&mut first).await.unwrap();
        assert!(Postgres::stop(&options, &mark, None).await.unwrap());
        first.ping().await.expect("the other one has ended it");
    }
}
