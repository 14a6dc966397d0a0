//! Stores the records of jobs in `zklock_permits`.

use sqlx::Row;

use super::{
    MySql,
    connection::Connection,
    statements::{Hex, begin_with_timeout},
};
use crate::store::{
    job::Change,
    queue::jobs::{Exchange, JobServer, Stored},
};

impl JobServer for MySql {
    async fn exchange(connection: &mut Connection, request: &Exchange) -> sqlx::Result<Stored> {
        let key = Hex(request.key.as_bytes());
        // Only MariaDB accepts a limit of 0, so MySQL needs `NOWAIT`. Each transaction sets the limit again.
        let lock_row = request.change.filter(|_| !request.may_wait).map_or_else(String::new, |_| {
            format!(
                "SET SESSION innodb_lock_wait_timeout = 1 /*M!100300 - 1 */; \
                 SELECT 1 FROM zklock_permits WHERE path = {key} FOR UPDATE NOWAIT; "
            )
        });
        let write = request.change.map_or_else(String::new, |Change { from, to }| {
            format!(
                "INSERT INTO zklock_permits VALUES ({key}, {to}) \
                 ON DUPLICATE KEY UPDATE permits = IF(permits = {from}, {to}, permits); "
            )
        });

        // `UNIX_TIMESTAMP(NOW(3))` would be ambiguous in the hour in which daylight saving time ends.
        // `MAX` makes the query return a row even if the job has no record.
        let text = format!(
            "{}{lock_row}{write}SELECT MAX(permits), \
             TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000 \
             FROM zklock_permits WHERE path = {key}; ",
            begin_with_timeout(connection.statement_timeout)
        );

        let row = connection.run(text).await?.pop().ok_or(sqlx::Error::RowNotFound)?;
        Ok((row.try_get(0)?, row.try_get(1)?))
    }
}
