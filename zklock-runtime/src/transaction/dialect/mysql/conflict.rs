//! The statements that recognize and replace a transaction which `InnoDB` has rolled back after a conflict.

use sqlx::{AssertSqlSafe, MySqlConnection, Row as _, mysql::MySqlTransactionManager, raw_sql};
use sqlx_core::transaction::TransactionManager;

use super::{echo, message::send};
use crate::{
    error::code::{is_interruption, my},
    transaction::{
        dialect::unread_error::leave_unread,
        driver::{Conflict, GUARD},
    },
};

/// Saves the connection's last error for [`last`]. These statements precede a rollback to a savepoint, whose
/// own error replaces the last one if the savepoint is gone.
const SAVE_LAST_ERROR: &str = "GET DIAGNOSTICS @zklock_conditions = NUMBER; \
    GET DIAGNOSTICS CONDITION 1 @zklock_first = MYSQL_ERRNO; \
    GET DIAGNOSTICS CONDITION @zklock_conditions @zklock_last = MYSQL_ERRNO; SET @zklock_listed = NULL";

/// An expression for MariaDB that is true if no handler of this session can have passed an error on. A search for
/// non-transactional tables would not do, because a stored program can write to tables that its caller cannot see.
const NO_SIGNAL: &str = "(SELECT SUM(VARIABLE_VALUE) = 0 FROM information_schema.SESSION_STATUS \
                         WHERE VARIABLE_NAME IN ('COM_SIGNAL', 'COM_RESIGNAL'))";

/// A savepoint that exists only in the read-only transaction of [`replace_transaction`]. It therefore proves
/// that the connection has written nothing since, and that `@zklock_conflict` is current.
const AFTER_CONFLICT: &str = "zklock_conflict";

/// The number that stands for an unconfirmed conflict, whether or not the server has listed this warning.
const UNCONFIRMED: u16 = my::INCOMPLETE_ROLLBACK;

const CODES: [(Conflict, u16); 4] = [
    (Conflict::Deadlock, my::DEADLOCK),
    (Conflict::RowChanged, my::RECORD_CHANGED),
    (Conflict::Unconfirmed, UNCONFIRMED),
    (Conflict::Hidden, my::DOES_NOT_EXIST),
];

/// Rolls back to `savepoint`. If that is gone, [`last`] can afterwards find the conflict that has removed it.
///
/// The guard savepoint first moves to the end of the transaction, so that nothing is undone yet. InnoDB can take
/// minutes for that, and an abort meanwhile would lose the reply. The warning about non-transactional tables
/// still appears, because it describes the whole transaction.
pub(super) async fn probe(connection: &mut MySqlConnection, savepoint: &str) -> sqlx::Result<()> {
    let rollback = format!("ROLLBACK TO SAVEPOINT {savepoint}");
    let skip_undo = if savepoint == GUARD {
        format!("RELEASE SAVEPOINT {GUARD}; SAVEPOINT {GUARD}; ")
    } else {
        String::new()
    };
    let text = format!("SHOW WARNINGS LIMIT 65535; {SAVE_LAST_ERROR}; {skip_undo}{rollback}");

    let mut replies = Vec::new();
    let result = send(connection, &text, &mut replies).await;
    if result.as_ref().is_err_and(|error| my::number(error) == Some(my::DOES_NOT_EXIST))
        && let Some(conditions) = replies.first()
    {
        let codes: sqlx::Result<Vec<u16>> =
            conditions.rows.iter().map(|row| row.try_get_unchecked(1)).collect();
        if let Some(conflict) = listed_conflict(&codes?) {
            // The rollback fails again, so that its error remains the connection's last one.
            let text = format!("SET @zklock_listed = {conflict}; {rollback}");
            return raw_sql(AssertSqlSafe(text)).execute(connection).await.map(drop);
        }
    }
    result?;

    // An unexpected number of replies may mean that they belong to an earlier, dropped query.
    let statements = text.split(';').count();
    if replies.len() == statements { Ok(()) } else { echo::check(connection).await }
}

/// Finds a conflict that [`SAVE_LAST_ERROR`] alone does not confirm, among the `codes` of the last statement's
/// errors, warnings and notes. Returns an expression for the number that [`CODES`] has for that conflict.
fn listed_conflict(codes: &[u16]) -> Option<String> {
    let is_conflict = |code: &&u16| [my::DEADLOCK, my::RECORD_CHANGED].contains(code);
    let Some(&code) = codes.iter().find(is_conflict) else {
        if !codes.contains(&my::LOCK_WAIT_TIMEOUT) {
            return None;
        }
        // With this setting, a timeout has the same effect as a deadlock.
        let conflict = if_confirmed(codes, my::DEADLOCK);
        return Some(format!("IF(@@innodb_rollback_on_timeout, {conflict}, NULL)"));
    };

    (!is_only_error(codes)).then(|| if_confirmed(codes, code))
}

/// Returns whether `codes` has nothing but one error, which MariaDB can list twice.
fn is_only_error(codes: &[u16]) -> bool {
    codes.len() <= 2 && codes.first() == codes.last()
}

/// Returns an expression that gives `code` unless the list `codes` leaves open whether a write has survived.
fn if_confirmed(codes: &[u16], code: u16) -> String {
    if codes.contains(&my::INCOMPLETE_ROLLBACK) {
        return UNCONFIRMED.to_string();
    }

    // Galera interrupts the running statement of a transaction that it rolls back.
    if codes == [my::INTERRUPTED, my::DEADLOCK] {
        return code.to_string();
    }

    // Only a call with `retry` or on Galera sets this variable. Other calls accept the conflict only
    // if it is their only error.
    let is_accepted = if is_only_error(codes) { "TRUE" } else { "@zklock_autocommit IS NOT NULL" };

    // A handler in a trigger or procedure can pass the error on, and drop the warning about surviving writes.
    // Without `sql_notes`, the list does not show whether such a program has run.
    let is_direct = if codes.contains(&my::IN_STORED_PROGRAM) { "FALSE" } else { "@@sql_notes" };
    format!("IF({is_accepted} /*M! AND ({is_direct} OR {NO_SIGNAL}) */, {code}, {UNCONFIRMED})")
}

pub(super) async fn last(connection: &mut MySqlConnection) -> sqlx::Result<Option<Conflict>> {
    // A full list may lack the warning that writes to a non-transactional table have survived, so a call with
    // `retry` does not accept it. MariaDB can list an error twice.
    let saved = "IF(@zklock_conditions < @@max_error_count OR @zklock_autocommit IS NULL, \
                 COALESCE(@zklock_listed, \
                 IF(@zklock_conditions IN (1, 2) AND @zklock_last = @zklock_first, @zklock_first, NULL)), NULL)";
    let saved = select(connection, "", saved).await?;
    if saved.is_some_and(Conflict::is_confirmed) {
        return Ok(saved);
    }
    match select(connection, &format!("ROLLBACK TO SAVEPOINT {AFTER_CONFLICT}; "), "@zklock_conflict").await {
        Err(error) if my::number(&error) == Some(my::DOES_NOT_EXIST) => Ok(saved),
        earlier => earlier,
    }
}

/// Runs the statements in `first`, and returns the conflict whose error number the expression `code` gives.
async fn select(connection: &mut MySqlConnection, first: &str, code: &str) -> sqlx::Result<Option<Conflict>> {
    let text = format!("{first}SELECT /* zklock */ CAST({code} AS UNSIGNED) LIMIT 1");
    let rows = raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?;
    let found: Option<u16> = rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get_unchecked(0)?;
    Ok(CODES.iter().find(|(_, code)| Some(*code) == found).map(|(conflict, _)| *conflict))
}

/// Begins the read-only transaction. This repeats an interrupted attempt, because the caller's later writes would
/// otherwise commit one by one.
pub(super) async fn replace_transaction(
    connection: &mut MySqlConnection,
    conflict: Conflict,
    savepoint: Option<&str>,
) -> sqlx::Result<()> {
    let mut repeats = 0..3;
    loop {
        match begin_replacement(connection, conflict, savepoint).await {
            Err(error) if is_interruption(&error) && repeats.next().is_some() => {}
            replaced => return replaced,
        }
    }
}

async fn begin_replacement(
    connection: &mut MySqlConnection,
    conflict: Conflict,
    savepoint: Option<&str>,
) -> sqlx::Result<()> {
    // sqlx would return the connection to its pool without ending the new transaction.
    if MySqlTransactionManager::get_transaction_depth(connection) == 0 {
        return Ok(());
    }

    let code = CODES.iter().find(|(other, _)| *other == conflict).map_or(0, |(_, code)| *code);
    let savepoint = savepoint.map(|name| format!("; SAVEPOINT {name}")).unwrap_or_default();
    // At READ COMMITTED, a later read of the fence row is current and takes no lock.
    let begin = format!(
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; START TRANSACTION READ ONLY; \
         SET @zklock_conflict = {code}; SAVEPOINT {AFTER_CONFLICT}{savepoint}"
    );

    // Without a confirmed conflict, an open transaction may have writes of the application. This function
    // then rolls back only an earlier replacement, and SET TRANSACTION fails in any other transaction.
    let check =
        if conflict.is_confirmed() { String::new() } else { format!("RELEASE SAVEPOINT {AFTER_CONFLICT}; ") };
    let text = format!("{check}ROLLBACK AND NO CHAIN NO RELEASE; {begin}");
    match raw_sql(AssertSqlSafe(text)).execute(&mut *connection).await {
        Err(error) if my::number(&error) == Some(my::DOES_NOT_EXIST) => {
            raw_sql(AssertSqlSafe(begin)).execute(connection).await.map(drop)
        }
        sent => sent.map(drop),
    }
}

pub(super) async fn fail_next_statement(
    connection: &mut MySqlConnection,
    is_rolled_back: bool,
) -> sqlx::Result<()> {
    // MySQL allows 128 characters in the message.
    let (state, code, message) = if is_rolled_back {
        (
            "40001",
            my::DEADLOCK,
            "a conflict in a joined call has rolled back this whole transaction; run it again",
        )
    } else {
        (
            "42000",
            my::DOES_NOT_EXIST,
            "this transaction has lost a SAVEPOINT and must not commit; check the data",
        )
    };

    let text =
        format!("SIGNAL SQLSTATE '{state}' SET MYSQL_ERRNO = {code}, MESSAGE_TEXT = 'zklock: {message}'");
    leave_unread(connection, |connection| {
        let signal = raw_sql(AssertSqlSafe(text.clone()));
        Box::pin(async { signal.execute(connection).await.map(drop) })
    })
    .await
}
