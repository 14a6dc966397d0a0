//! The MySQL statements for `once` records.

use std::{fmt::Write, future::poll_fn, time::Duration};

use sqlx::{AssertSqlSafe, MySql, MySqlConnection, Row as _, query, raw_sql};

use super::{Hex, IDENTIFY, Identity, identify, number};
use crate::transaction::{
    database::{Driver, GUARD},
    fence::Row,
    once::{BATCH, Claimed, Once, PendingResult, Record, Records},
};

impl Records for MySql {
    // The keys are binary, because every collation treats some distinct strings as equal. Times are
    // in UTC, regardless of the session's time zone.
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
        identity: Option<&Identity>,
        row: Option<&Row>,
        _: &str,
        once: &Once,
    ) -> sqlx::Result<Claimed> {
        // A joined call (no `identity`) skips the identifying SELECT. It is never killed, and the
        // SELECT would count as a snapshot read.
        let mut text = identity.map_or_else(String::new, |_| format!("{IDENTIFY}; "));
        // Writing to a `String` cannot fail.
        if let Some(row) = row {
            // Pass `ROW_COUNT()` through a user variable, because statement-based replication
            // copies variables to the replicas.
            let _ = write!(text, "{}; SET @zklock_raised = ROW_COUNT(); ", super::update(row));
        }
        // In a joined transaction, set a savepoint that later proves that the transaction has not
        // ended. zklock's own transactions have the guard savepoint for that.
        if identity.is_none() {
            let _ = write!(text, "SAVEPOINT {}; ", savepoint(once));
        }
        text.push_str(&insert(once, row.is_some()));
        match identify(connection, identity, text).await {
            Ok(_) => Ok(Claimed::First),
            Err(error) if number(&error) == Some(1062) => Ok(Claimed::Repeat),
            Err(error) if number(&error) == Some(1048) && row.is_some() => Ok(Claimed::Refused),
            Err(error) => Err(error),
        }
    }

    async fn read_record(
        connection: &mut MySqlConnection,
        _: &str,
        once: &Once,
    ) -> sqlx::Result<Option<Record>> {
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

    async fn store_result(
        connection: &mut MySqlConnection,
        _: &str,
        once: &Once,
        answer: &str,
    ) -> sqlx::Result<()> {
        let savepoint = savepoint(once);
        // If the transaction has ended, the savepoint is gone and the message stops before the
        // update. A record that DDL in the body committed must not look like the record of a
        // finished call.
        let text = format!("RELEASE SAVEPOINT {savepoint}; {}", update(once, answer));
        match raw_sql(AssertSqlSafe(text)).execute(connection).await {
            Err(error) if Self::is_no_savepoint(&error, &savepoint) => Ok(()),
            noted => noted.map(drop),
        }
    }

    async fn release_guard_and_store(
        connection: &mut MySqlConnection,
        _: Option<Duration>,
        pending_result: &PendingResult,
    ) -> sqlx::Result<sqlx::Result<()>> {
        // The server stops a multi-statement message at the first error, so the result is stored
        // only if the guard savepoint still exists.
        let text =
            format!("RELEASE SAVEPOINT {GUARD}; {}", update(&pending_result.once, &pending_result.answer));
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
        // READ COMMITTED takes no gap locks, which would block other transactions' inserts.
        let text = format!(
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; START TRANSACTION; \
             SELECT template, once_key FROM zklock_once WHERE expires_at <= UTC_TIMESTAMP() \
             LIMIT {BATCH} FOR UPDATE SKIP LOCKED",
        );
        let old = raw_sql(AssertSqlSafe(text)).fetch_all(&mut *connection).await?;
        let mut text = String::new();
        for row in &old {
            // Delete one row per statement. For a list of keys, the server may scan the whole table
            // and wait for locked records.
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

/// Returns the INSERT for the record. With `if_advanced`, it inserts a NULL key unless the fence
/// row was just advanced, and so fails without taking locks. Reading the fence row instead would
/// take about 50 % longer.
pub(super) fn insert(once: &Once, if_advanced: bool) -> String {
    let template = Hex(once.template.as_bytes());
    format!(
        "INSERT INTO zklock_once (template, once_key, function_name, parameters, path, created_at, expires_at) \
         VALUES ({}, {}, {}, {}, {}, UTC_TIMESTAMP(), {})",
        if if_advanced { format!("IF(@zklock_raised = 1, {template}, NULL)") } else { template.to_string() },
        Hex(once.key.as_bytes()),
        Hex(once.function.as_bytes()),
        once.parameters.as_ref().map_or("NULL".to_owned(), |text| Hex(text.as_bytes()).to_string()),
        Hex(once.path.as_str().as_bytes()),
        // Round up and add a second, because the column stores whole seconds.
        once.keep.map_or("NULL".to_owned(), |keep| {
            format!("UTC_TIMESTAMP() + INTERVAL {} SECOND", keep.as_millis().div_ceil(1000) + 1)
        }),
    )
}

/// Returns the statement that writes the result to the existing record. The server runs this upsert
/// faster than an UPDATE.
fn update(once: &Once, answer: &str) -> String {
    format!("{} ON DUPLICATE KEY UPDATE answer = _utf8mb4 {}", insert(once, false), Hex(answer.as_bytes()))
}

/// Returns the name of the savepoint that a joined call sets before inserting its record. The name
/// is unique per call, because MySQL replaces an existing savepoint of the same name.
fn savepoint(once: &Once) -> String {
    format!("zklock_once_{}", once.number)
}
