//! The MySQL statement that reads a `once` record without the lock.

use sqlx::{AssertSqlSafe, MySql, MySqlConnection, Row as _, raw_sql};

use super::Hex;
use crate::transaction::once::{CommittedRecords, Once, Record};

impl CommittedRecords for MySql {
    async fn read_committed(
        connection: &mut MySqlConnection,
        _: &str,
        once: &Once,
    ) -> sqlx::Result<Option<Record>> {
        // Do not use the connection's own isolation level. READ UNCOMMITTED would show a record that
        // may still be rolled back, and SERIALIZABLE would wait for that record. The first COMMIT
        // ends the implicit transaction of a connection with `autocommit = 0`. All texts are read as
        // bytes, so that the connection's character set cannot change them.
        let text = format!(
            "COMMIT AND NO CHAIN NO RELEASE; SET TRANSACTION ISOLATION LEVEL READ COMMITTED; START TRANSACTION; \
             SELECT function_name, parameters, path, CAST(answer AS BINARY), \
             COALESCE(expires_at <= UTC_TIMESTAMP(), FALSE) \
             FROM zklock_once WHERE template = {} AND once_key = {} LIMIT 1; COMMIT AND NO CHAIN NO RELEASE",
            Hex(once.template.as_bytes()),
            Hex(once.key.as_bytes()),
        );
        let rows = raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        let text = |column: usize| {
            let bytes: Option<Vec<u8>> = row.try_get(column)?;
            bytes.map(String::from_utf8).transpose().map_err(|error| sqlx::Error::Decode(error.into()))
        };
        Ok(Some(Record {
            function: text(0)?.unwrap_or_default(),
            parameters: text(1)?,
            path: text(2)?.unwrap_or_default(),
            answer: text(3)?,
            is_expired: row.try_get(4)?,
        }))
    }
}
