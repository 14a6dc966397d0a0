//! A transaction takes its lock: the row of the path in `zklock_path`, which counts only while nobody stands in line.
//!
//! The line is read before the transaction begins, since its first plain read fixes its snapshot, and that read is the body's. A
//! named lock, held for this one message, keeps the line from granting the path in between.

use sqlx::{
    AssertSqlSafe, MySql, MySqlConnection, Row as _, SqlSafeStr,
    mysql::{MySqlRow, MySqlTransactionManager},
    raw_sql,
};
use sqlx_core::transaction::TransactionManager;

use super::{Hex, IDENTIFY, Origin, number, once, set_limits, update};
use crate::{
    background::clock::Tick,
    store::{
        mysql::{SERVER, deciding, token},
        sql::numbers,
    },
    transaction::{
        database::GUARD,
        fence::{Row, Stored},
        own_lock::{Attempt, Takes, Tried},
    },
};

impl Takes for MySql {
    async fn take(connection: &mut MySqlConnection, attempt: &Attempt<'_, Self>) -> sqlx::Result<Tried> {
        let &Attempt { reservation, row, mark, limits, once, .. } = attempt;
        let since = Tick::now();
        let mut rows = lock(connection, &(set_limits(limits) + ","), attempt).await?;
        if let [looked] = &rows[..]
            && looked.try_get::<i64, _>("lacks_row")? == 1
        {
            let path = Hex(reservation.path.as_str().as_bytes());
            let create = format!("INSERT IGNORE INTO zklock_path (path) VALUES ({path})");
            // Not within the transaction: two that have found no row lock the same gap, and would wait for each other.
            rows = lock(connection, &format!("ROLLBACK; {create}; SET"), attempt).await?;
        }
        let (looked, fence) = match &rows[..] {
            [] => return Ok(Tried::Unfit),
            [looked, fence] => (looked, fence),
            _ => return Ok(Tried::Busy),
        };
        let Some(token) = token(looked.try_get("run")?, looked.try_get("started")?, looked.try_get("id")?)?
        else {
            return Ok(Tried::Busy);
        };
        let token = token.fencing(reservation.expected.ensemble, 0);
        let row = Row { token: token.to_bytes(), ..row.clone() };
        if !row.may_follow(&Stored::read(fence)?) {
            return Ok(Tried::Busy);
        }
        *mark.origin() = Some(Origin::read(looked, since)?);
        // The driver drops the answers of this message. The fence row is locked and lets us pass, so the update matches it.
        let claim = once.map(|once| format!("; {}", once::insert(once, false))).unwrap_or_default();
        let is_claimed = match begin(connection, format!("SAVEPOINT {GUARD}; {}{claim}", update(&row))).await
        {
            // A repeat. The driver has not counted the transaction yet.
            Err(error) if number(&error) == Some(1062) => {
                begin(connection, "DO 0".to_owned()).await.map(|()| false)
            }
            begun => begun.map(|()| once.is_some()),
        }?;
        Ok(Tried::Taken { token, is_claimed })
    }

    fn is_lasting(error: &sqlx::Error) -> bool {
        // Not understood, a missing table or right; and 1193, no such variable.
        let state = error.as_database_error().and_then(sqlx::error::DatabaseError::code);
        state.is_some_and(|state| state.starts_with("42")) || number(error) == Some(1193)
    }
}

/// Returns a row if this is the database of the locks, and the fence row after it if the lock was taken. `set` ends in a SET
/// statement that takes more assignments.
async fn lock(
    connection: &mut MySqlConnection,
    set: &str,
    attempt: &Attempt<'_, MySql>,
) -> sqlx::Result<Vec<MySqlRow>> {
    let Attempt { reservation, row, .. } = attempt;
    let (session, ensemble) = (Hex(reservation.expected.session.as_bytes()), Hex(&row.ensemble));
    let (path, key) = (Hex(reservation.path.as_str().as_bytes()), Hex(row.key.as_bytes()));
    let deciding = deciding(&ensemble, &path);
    let counts = match &reservation.expected.leaving[..] {
        [] => String::new(),
        leaving => format!(" AND (session <> {session} OR place NOT IN ({}))", numbers(leaving)),
    };
    // COMMIT ends what a connection without autocommit has begun.
    let text = format!(
        "{set} @zklock_free = 0, @zklock_decides = GET_LOCK({deciding}, 0); COMMIT; \
         SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
         {IDENTIFY}, run, IF(server = {SERVER}, started, NULL) started, UUID_SHORT() id, p.path IS NULL lacks_row, \
         @zklock_free := @zklock_decides = 1 AND NOT EXISTS (SELECT 1 FROM zklock_line WHERE path = {path}{counts}) is_free \
         FROM zklock_server JOIN zklock_session s ON s.id = {session} LEFT JOIN zklock_path p ON p.path = {path} \
         WHERE only_row = 1 AND ensemble = {ensemble}; \
         START TRANSACTION; \
         SELECT ensemble, token, attempt, writer FROM zklock_path p JOIN zklock_fence f ON f.path = {key} \
         WHERE @zklock_free = 1 AND p.path = {path} FOR UPDATE SKIP LOCKED; \
         DO RELEASE_LOCK({deciding})"
    );
    raw_sql(AssertSqlSafe(text)).fetch_all(connection).await
}

/// Sends `text`, and has the driver count the open transaction.
async fn begin(connection: &mut MySqlConnection, text: String) -> sqlx::Result<()> {
    MySqlTransactionManager::begin(connection, Some(AssertSqlSafe(text).into_sql_str())).await
}
