//! Lets a reader wait for a fence row on MariaDB without a statement that fails at its time limit.
//!
//! If a reader is dropped during a wait that then fails, its caller's next statement gets that error. MariaDB's
//! `DO` only records an error, so an abandoned wait stays harmless. MySQL has no such statement.

use sqlx::{AssertSqlSafe, MySqlConnection, Row as _, raw_sql};

use super::{
    Hex,
    message::{self, MARKER},
};
use crate::{error::code::my, transaction::fence_row::Row};

/// Takes a shared lock on `row`, and returns `false` if the time limit in `prefix` has ended the wait.
pub(super) async fn share_quietly(
    connection: &mut MySqlConnection,
    prefix: &str,
    row: &Row,
) -> sqlx::Result<bool> {
    // If the limit expires before the subquery starts, MariaDB skips the subquery and records no error. Only
    // a count proves that the read has finished, and that no writer has the row (G4).
    let text = format!(
        "{prefix}DO @zklock_row := (SELECT COUNT(*) FROM zklock_fence WHERE path = {} LOCK IN SHARE MODE); \
         SHOW ERRORS LIMIT 1; {MARKER}SELECT @@error_count, @zklock_row IS NOT NULL LIMIT 1",
        Hex(row.key.as_bytes())
    );
    let replies = message::replies(connection, text).await?;
    let [_, errors, status] = &replies[..] else { return Err(sqlx::Error::RowNotFound) };
    let status = status.rows.first().ok_or(sqlx::Error::RowNotFound)?;

    // If `max_error_count = 0` hides an error, `@@error_count` still shows it, and the call fails below.
    let error_count: u64 = status.try_get_unchecked(0)?;
    let has_finished: bool = status.try_get_unchecked(1)?;
    if error_count == 0 {
        return Ok(has_finished);
    }

    let error = errors.rows.first().ok_or(sqlx::Error::RowNotFound)?;
    let code: u16 = error.try_get_unchecked(1)?;
    let message: Vec<u8> = error.try_get_unchecked(2)?;
    if code == my::STATEMENT_TIMEOUT {
        return Ok(false);
    }

    // Any other error must reach the caller, because a deadlock has ended its transaction.
    let state = if code == my::DEADLOCK { "40001" } else { "HY000" };
    let raise = format!(
        "SIGNAL SQLSTATE '{state}' SET MYSQL_ERRNO = {code}, MESSAGE_TEXT = _utf8mb4 {}",
        Hex(&message)
    );
    raw_sql(AssertSqlSafe(raise)).execute(connection).await.map(|_| false)
}

#[cfg(test)]
mod tests {
    use sqlx::{Connection, MySql};
    use zklock_testkit::MariaDb;

    use super::*;
    use crate::{
        token::Ensemble,
        transaction::{driver::Driver, pool::tables::TABLE},
    };

    #[tokio::test]
    #[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
    async fn g04_a_locked_row_is_never_reported_as_free_wherever_the_limit_expires() {
        let url = MariaDb::shared().await.unwrap().create_database("quiet").await.unwrap();
        let mut writer = MySqlConnection::connect(&url).await.unwrap();
        let mut reader = MySqlConnection::connect(&url).await.unwrap();
        let [locked, free, missing] =
            ["/locked", "/free", "/missing"].map(|path| Row::named(path, Ensemble::MEMORY, TABLE.into()));
        let insert = |row: &Row| {
            format!(
                "INSERT INTO zklock_fence (path, ensemble, token, attempt, writer) VALUES ({}, X'', X'', X'', X'')",
                Hex(row.key.as_bytes())
            )
        };
        let setup = format!("{}; {}; BEGIN; {}", MySql::FENCE_TABLE, insert(&free), insert(&locked));
        raw_sql(AssertSqlSafe(setup)).execute(&mut writer).await.unwrap();
        raw_sql("BEGIN").execute(&mut reader).await.unwrap();

        // Limits of a few microseconds expire at every stage of the statement, as longer limits do on a
        // server that stalls.
        for microseconds in (1..=200).cycle().take(2_000) {
            // This also leaves a count in the session's variable, which the next wait must not report.
            let available = if microseconds % 2 == 0 { &free } else { &missing };
            assert!(share_quietly(&mut reader, "", available).await.unwrap(), "{available:?}");

            let prefix = format!("SET STATEMENT max_statement_time = 0.{microseconds:06} FOR ");
            match share_quietly(&mut reader, &prefix, &locked).await {
                Ok(is_free) => assert!(!is_free, "a wait of {microseconds} µs has passed the open writer"),
                Err(error) => assert_eq!(my::number(&error), Some(my::STATEMENT_TIMEOUT), "{error}"),
            }
        }
    }
}
