//! Takes a lock inside the call's own MySQL transaction. The lock is a row lock on the path's row
//! in `zklock_path`, and is valid only if the path's queue is empty.
//!
//! The queue is read before the transaction begins. The first plain read in a transaction fixes its
//! snapshot, so that read must be left to the user's function. Between reading the queue and
//! locking the row, a named lock (`GET_LOCK`) stops other processes from getting the path through
//! the queue.
//!
//! A new path gets its rows in `zklock_path` and `zklock_fence` from a short transaction that is
//! sent in the same message. That commit cannot be avoided, because other processes recognize a
//! row as locked only if the row has been committed.
//!
//! A call never waits for the row, and never waits while it holds that named lock (`deciding`), for
//! which heartbeats wait too. Instead, the call waits for a second named lock, the path's *gate*,
//! which the holder keeps until its connection is restored. The gate only orders the callers. A call
//! makes its attempt even if the gate is taken.
//!
//! The transaction also inserts a [`Label`] row, which tells other processes who holds the lock.
//! `path_rows` has the statements that differ between a short and a long list.

use sha2::{Digest, Sha256};
use sqlx::{
    AssertSqlSafe, MySql, MySqlConnection, Row as _, SqlSafeStr,
    mysql::{MySqlRow, MySqlTransactionManager},
    raw_sql,
};
use sqlx_core::transaction::TransactionManager;

use super::{
    Hex, IDENTIFY, ServerInfo, list, once,
    path_rows::{self, Checks},
};
use crate::{
    background::clock::Tick,
    error::code::my,
    store::mysql::{Label, SERVER, deciding, token},
    transaction::{
        driver::GUARD,
        fence_row::{Row, Stored},
        own::transaction_lock::{Attempt, TakeOutcome, Target, TransactionLock},
    },
};

impl TransactionLock for MySql {
    async fn take(
        connection: &mut MySqlConnection,
        attempt: &Attempt<'_, Self>,
    ) -> sqlx::Result<TakeOutcome> {
        let &Attempt { targets, expected, limits, .. } = attempt;
        let settings = attempt.identity.settings(connection, limits).await?;
        let since = Tick::now();
        let creation = path_rows::create(targets, |target| target.is_new);
        let start = format!("{settings}{}; {}{creation}", path_rows::declare(targets), enter_gates(attempt));

        let mut rows = match lock(connection, &start, attempt).await {
            Err(error)
                if my::number(&error) == Some(my::MAX_EXECUTION_TIME_EXCEEDED) && !attempt.wait.is_zero() =>
            {
                // MySQL reports the end of the wait as an error, and skips the rest of the message.
                // A later statement can time out too, so a `deciding` lock may still be held.
                let release = release_deciding(targets);
                lock(connection, &format!("ROLLBACK; {release}; {creation}"), attempt).await?
            }
            rows => rows?,
        };

        if let [status] = &rows[..]
            && status.try_get::<i64, _>("lacks_row")? == 1
        {
            // This process has used the path before, but the path has no row in `zklock_path`. Either
            // the cleanup of old rows has deleted the row, or the earlier locks came from the queue.
            let creation = path_rows::create(targets, |_| true);
            rows = lock(connection, &format!("ROLLBACK; {creation}"), attempt).await?;
        }

        let Some((status, fences)) = rows.split_first() else { return Ok(TakeOutcome::Unsupported) };
        if fences.len() != targets.len() {
            return Ok(TakeOutcome::Busy);
        }

        let Some(token) = token(status.try_get("run")?, status.try_get("started")?, status.try_get("id")?)?
        else {
            return Ok(TakeOutcome::Refused);
        };
        let token = token.fencing(expected.ensemble, 0);

        let mut advanced = Vec::new();
        for (target, fence) in targets.iter().zip(fences) {
            let row = Row { token: token.to_bytes(), ..target.row.clone() };
            if !row.may_follow(&Stored::read(fence)?) {
                return Ok(TakeOutcome::Refused);
            }
            advanced.push(row);
        }
        let updates = path_rows::advance(&advanced);

        let origin = ServerInfo::read(status, since)?;
        *attempt.identity.origin.lock() = Some(origin.clone());
        let is_claimed = write(connection, attempt, status, &origin, &updates).await?;
        Ok(TakeOutcome::Taken { token, is_claimed })
    }

    fn is_permanent(error: &sqlx::Error) -> bool {
        // SQLSTATE class 42 covers syntax errors and missing tables or privileges.
        let state = error.as_database_error().and_then(sqlx::error::DatabaseError::code);
        state.is_some_and(|state| state.starts_with("42")) || my::number(error) == Some(my::UNKNOWN_VARIABLE)
    }
}

/// Returns the statement that waits for the gates of all paths, and arranges for their release.
fn enter_gates(attempt: &Attempt<'_, MySql>) -> String {
    let name = |target: &Target<'_>| {
        let hash = Sha256::new().chain_update(target.row.ensemble).chain_update(target.path.as_str());
        format!("'zklock:{:.48}'", hex::encode(hash.finalize()))
    };
    let names: Vec<_> = attempt.targets.iter().map(name).collect();

    let release: Vec<_> = names.iter().map(|name| format!("RELEASE_LOCK({name})")).collect();
    *attempt.identity.release_gates.lock() =
        format!(", @zklock_gate = CONCAT_WS(',', {})", release.join(", "));

    // MySQL rounds the time limit of `GET_LOCK` to seconds, so a hint limits the whole statement there.
    // The hint is a little longer than the waits, because newer versions of MariaDB obey it too.
    let (seconds, hint) = match attempt.wait.as_millis() {
        0 => ("0".to_owned(), String::new()),
        millis => (
            format!("/*M! {:.3} */ /*!50708 1 */", attempt.wait.as_secs_f64()),
            format!("/*+ MAX_EXECUTION_TIME({}) */ ", millis * names.len() as u128 + 5),
        ),
    };

    let enter: Vec<_> = names.iter().map(|name| format!("GET_LOCK({name}, {seconds})")).collect();
    format!("SELECT {hint}CONCAT_WS(',', {}) INTO @zklock_gate; ", enter.join(", "))
}

/// Inserts the rows that name the holder, sets the savepoint that is checked before COMMIT, runs
/// `updates` and claims the `once` key. Returns whether the key was claimed.
///
/// These statements are sent through sqlx's `begin`, which discards their results. The fence rows have
/// been locked and checked before, so the UPDATEs are certain to match.
async fn write(
    connection: &mut MySqlConnection,
    attempt: &Attempt<'_, MySql>,
    status: &MySqlRow,
    origin: &ServerInfo,
    updates: &str,
) -> sqlx::Result<bool> {
    let &Attempt { targets, identity, once, process, function, .. } = attempt;
    let since = status.try_get_unchecked("now")?;
    let label = |target: &Target<'_>| {
        let identity = process.to_owned();
        let function = function.to_owned();
        let label =
            Label { connection: origin.connection, since, identity, function, ..Label::of(target.path) };
        label.key()
    };
    let labels: Vec<_> = targets.iter().map(label).collect();

    if let Some(once) = once {
        once::bind(connection, once, "").await?;
    }
    let claim = once.map_or_default(|once| format!("; {}", once::insert(once, false)));

    // Unlike INSERT, REPLACE also needs the DELETE privilege. The pool's user may differ from the one that was checked
    // at connect. If it cannot delete the labels, the call uses the queue instead of failing after its body.
    let values: Vec<_> = labels.iter().map(|label| format!("({})", Hex(label.as_bytes()))).collect();
    let text = format!(
        "REPLACE INTO zklock_path (path) VALUES {}; SAVEPOINT {GUARD}; {updates}{claim}",
        values.join(", ")
    );
    let begun = begin(connection, text).await;
    *identity.delete_labels.lock() = path_rows::delete_labels(&labels, origin.database.as_deref());

    match begun {
        // A duplicate key means that the idempotency key already has a record. The transaction is still
        // open, but sqlx does not know that, because its `begin` failed. Call `begin` again with a
        // statement that does nothing.
        Err(error) if my::number(&error) == Some(my::DUPLICATE_KEY) => {
            begin(connection, "DO 0".to_owned()).await.map(|()| false)
        }
        begun => begun.map(|()| once.is_some()),
    }
}

/// Runs the statements in `start`, begins a transaction and tries to lock the paths. The result is empty
/// if this database does not store the locks. Otherwise it has a status row, followed by the fence row
/// of each path that was locked.
async fn lock(
    connection: &mut MySqlConnection,
    start: &str,
    attempt: &Attempt<'_, MySql>,
) -> sqlx::Result<Vec<MySqlRow>> {
    let &Attempt { targets, expected, limits, .. } = attempt;
    let session = Hex(expected.session.as_bytes());
    let ensemble = Hex(&targets[0].row.ensemble);
    let decide = |target: &Target<'_>| {
        format!("GET_LOCK({}, 0)", deciding(&ensemble, &Hex(target.path.as_str().as_bytes())))
    };
    let Checks { joins, lacks_row, no_entries, lock_rows } = Checks::new(targets, expected);

    // The second COMMIT below is needed with `autocommit = 0`, where the first SELECT implicitly
    // begins a transaction. Without that COMMIT, MySQL would carry READ COMMITTED over to the
    // user's transaction.
    //
    // The `FOR UPDATE` reads are skipped if a path has no row in `zklock_path`. They would take a gap
    // lock there, which would block other lock holders from inserting into that table.
    //
    // `max_join_size` would count all entries of a long queue, although the query reads only the first.
    let identify = IDENTIFY.replacen("SELECT", &format!("SELECT /*+ {} */", list::HINT), 1);
    let text = format!(
        "{start}SET @zklock_free = 0, @zklock_decides = {decide}; COMMIT; \
         SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
         /*M! SET STATEMENT sql_big_selects = 1 FOR */ {identify}, run, IF(server = {SERVER}, started, NULL) started, UUID_SHORT() id, {lacks_row} lacks_row, \
         TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) now, \
         @zklock_free := @zklock_decides = 1 AND NOT ({lacks_row}) AND {no_entries} is_free \
         FROM zklock_server JOIN zklock_session s ON s.id = {session} {joins} \
         WHERE only_row = 1 AND ensemble = {ensemble}; \
         COMMIT; {isolation}START TRANSACTION; {lock_rows}; {release}",
        isolation = limits
            .isolation
            .map_or_default(|level| format!("SET TRANSACTION ISOLATION LEVEL {}; ", level.sql())),
        decide = targets.iter().map(decide).collect::<Vec<_>>().join(" AND "),
        release = release_deciding(targets),
    );
    raw_sql(AssertSqlSafe(text)).fetch_all(connection).await
}

fn release_deciding(targets: &[Target<'_>]) -> String {
    let release = |Target { path, row, .. }: &Target<'_>| {
        format!("RELEASE_LOCK({})", deciding(&Hex(&row.ensemble), &Hex(path.as_str().as_bytes())))
    };
    format!("DO {}", targets.iter().map(release).collect::<Vec<_>>().join(", "))
}

/// Runs `text` through sqlx's `begin`, in place of a BEGIN statement. The transaction is already
/// open on the server, and this makes sqlx aware of it.
///
/// In sqlx-mysql 0.9.1, `MySqlTransactionManager::begin` accepts any text, and counts a transaction
/// if the text succeeds and the server then reports one.
/// `g14_a_transaction_lock_claims_a_key_and_replays_it` in `transaction/tests/transaction_lock.rs` tests
/// this.
async fn begin(connection: &mut MySqlConnection, text: String) -> sqlx::Result<()> {
    MySqlTransactionManager::begin(connection, Some(AssertSqlSafe(text).into_sql_str())).await
}
