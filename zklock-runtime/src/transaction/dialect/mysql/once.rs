use std::{fmt::Write, future::poll_fn, time::Duration};

use sqlx::{AssertSqlSafe, MySql, MySqlConnection, Row as _, query, raw_sql};

use super::{Hex, IDENTIFY, Mark, identify, number};
use crate::transaction::{
    database::{Driver, GUARD},
    fence::Row,
    once::{BATCH, Claimed, Ending, Once, Record, Records},
};

impl Records for MySql {
    // Bytes, since every collation takes some keys for others. Times are in UTC, whatever the session's zone is.
    const ONCE_TABLE: &'static str = "CREATE TABLE IF NOT EXISTS zklock_once (
    template varbinary(512) NOT NULL,
    once_key varbinary(512) NOT NULL,
    function_name varbinary(512) NOT NULL,
    parameters varbinary(512),
    path varbinary(512) NOT NULL,
    answer longtext CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    created_at datetime NOT NULL,
    expires_at datetime,
    PRIMARY KEY (template, once_key),
    INDEX zklock_once_expires_at (expires_at)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC";

    const COMMITS_BY_DDL: bool = true;

    async fn claim(
        connection: &mut MySqlConnection,
        mark: Option<&Mark>,
        row: Option<&Row>,
        _: &str,
        once: &Once,
    ) -> sqlx::Result<Claimed> {
        // Whoever joins a transaction is not to be found by it, and its SELECTs are counted.
        let mut text = mark.map_or_else(String::new, |_| format!("{IDENTIFY}; "));
        // Writing to a string does not fail.
        if let Some(row) = row {
            // By way of a variable, which a log of statements takes along to replicas.
            let _ = write!(text, "{}; SET @zklock_raised = ROW_COUNT(); ", super::update(row));
        }
        // Shows at the end that the transaction has not ended meanwhile. In one of our own the guard does.
        if mark.is_none() {
            let _ = write!(text, "SAVEPOINT {}; ", savepoint(once));
        }
        text.push_str(&insert(once, row.is_some()));
        match identify(connection, mark, text).await {
            Ok(_) => Ok(Claimed::First),
            Err(error) if number(&error) == Some(1062) => Ok(Claimed::Repeat),
            Err(error) if number(&error) == Some(1048) && row.is_some() => Ok(Claimed::Refused),
            Err(error) => Err(error),
        }
    }

    async fn recall(connection: &mut MySqlConnection, _: &str, once: &Once) -> sqlx::Result<Option<Record>> {
        let row = query(
            "SELECT CONVERT(function_name USING utf8mb4), CONVERT(parameters USING utf8mb4), CONVERT(path USING utf8mb4), \
             answer, COALESCE(expires_at <= UTC_TIMESTAMP(), FALSE) \
             FROM zklock_once WHERE template = ? AND once_key = ? LOCK IN SHARE MODE",
        )
        .bind(once.template.as_bytes())
        .bind(once.key.as_bytes())
        .fetch_optional(connection)
        .await?;
        row.as_ref().map(Record::read).transpose()
    }

    async fn note(connection: &mut MySqlConnection, _: &str, once: &Once, answer: &str) -> sqlx::Result<()> {
        let savepoint = savepoint(once);
        // Gone when the transaction has ended, and then nothing is noted: a record that the body's own DDL has committed must not
        // look like one of a call that came to its end.
        let text = format!("RELEASE SAVEPOINT {savepoint}; {}", update(once, answer));
        match raw_sql(AssertSqlSafe(text)).execute(connection).await {
            Err(error) if Self::is_no_savepoint(&error, &savepoint) => Ok(()),
            noted => noted.map(drop),
        }
    }

    async fn release_guard_and_note(
        connection: &mut MySqlConnection,
        _: Option<Duration>,
        ending: &Ending,
    ) -> sqlx::Result<sqlx::Result<()>> {
        // The server ends a message at its first error: without the guard nothing is noted.
        let text = format!("RELEASE SAVEPOINT {GUARD}; {}", update(&ending.once, &ending.answer));
        let mut answers = raw_sql(AssertSqlSafe(text)).fetch_many(connection);
        let mut is_released = false;
        while let Some(answer) = poll_fn(|context| answers.as_mut().poll_next(context)).await {
            match answer {
                Ok(_) => is_released = true,
                Err(error) if is_released => return Ok(Err(error)),
                Err(error) => return Err(error),
            }
        }
        Ok(Ok(()))
    }

    async fn expire(connection: &mut MySqlConnection, _: &str, once: &Once) -> sqlx::Result<()> {
        query("DELETE FROM zklock_once WHERE template = ? AND once_key = ? AND expires_at <= UTC_TIMESTAMP()")
            .bind(once.template.as_bytes())
            .bind(once.key.as_bytes())
            .execute(connection)
            .await
            .map(drop)
    }

    async fn clean_up_records(connection: &mut MySqlConnection, _: &str) -> sqlx::Result<u64> {
        // At this level no gap is locked, into which others insert.
        let text = format!(
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; START TRANSACTION; \
             SELECT template, once_key FROM zklock_once WHERE expires_at <= UTC_TIMESTAMP() \
             LIMIT {BATCH} FOR UPDATE SKIP LOCKED",
        );
        let old = raw_sql(AssertSqlSafe(text)).fetch_all(&mut *connection).await?;
        let mut text = String::new();
        for row in &old {
            // One by one: for many at once the server may look at the whole table, and wait for records in use.
            let (template, key): (Vec<u8>, Vec<u8>) = (row.try_get(0)?, row.try_get(1)?);
            let (template, key) = (Hex(&template), Hex(&key));
            let _ =
                write!(text, "DELETE FROM zklock_once WHERE template = {template} AND once_key = {key}; ");
        }
        text.push_str("COMMIT");
        raw_sql(AssertSqlSafe(text)).execute(connection).await?;
        Ok(old.len() as u64)
    }

    async fn create_once_table(connection: &mut MySqlConnection, _: &str) -> sqlx::Result<()> {
        raw_sql(Self::ONCE_TABLE).execute(connection).await.map(drop)
    }

    fn is_missing_once_table(error: &sqlx::Error) -> bool {
        Self::is_missing_table(error)
            && error.as_database_error().is_some_and(|error| error.message().contains("zklock_once"))
    }
}

/// Inserts the record. With `if_raised` it fails for a NULL, having locked nothing, unless the fence row was just raised: to look at
/// that row would take half as long again.
pub(super) fn insert(once: &Once, if_raised: bool) -> String {
    let template = Hex(once.template.as_bytes());
    format!(
        "INSERT INTO zklock_once (template, once_key, function_name, parameters, path, created_at, expires_at) \
         VALUES ({}, {}, {}, {}, {}, UTC_TIMESTAMP(), {})",
        if if_raised { format!("IF(@zklock_raised = 1, {template}, NULL)") } else { template.to_string() },
        Hex(once.key.as_bytes()),
        Hex(once.function.as_bytes()),
        once.parameters.as_ref().map_or("NULL".to_owned(), |text| Hex(text.as_bytes()).to_string()),
        Hex(once.path.as_str().as_bytes()),
        // Rounded up: it counts whole seconds.
        once.keep.map_or("NULL".to_owned(), |keep| {
            format!("UTC_TIMESTAMP() + INTERVAL {} SECOND", keep.as_millis().div_ceil(1000) + 1)
        }),
    )
}

/// Adds the answer to the record, which is there. The server takes less time for this than for an UPDATE.
fn update(once: &Once, answer: &str) -> String {
    format!("{} ON DUPLICATE KEY UPDATE answer = _utf8mb4 {}", insert(once, false), Hex(answer.as_bytes()))
}

/// Set before the record is inserted in a transaction of the caller's. Each call has its own name: a second one of the same name
/// would take the first away.
fn savepoint(once: &Once) -> String {
    format!("zklock_once_{}", once.number)
}
