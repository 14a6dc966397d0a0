//! Stores the records of jobs in `zklock_permits`.

use sqlx::Row;

use super::{
    Postgres,
    connection::Connection,
    statements::{Quoted, begin, limit},
};
use crate::{
    error::{Error, code::pg},
    store::{job::Change, queue::jobs::JobServer, sql::missing_job_table},
};

impl JobServer for Postgres {
    async fn exchange(
        connection: &mut Connection,
        key: &str,
        change: Option<Change>,
    ) -> sqlx::Result<(Option<i64>, i64)> {
        // The row is also written if it already has the new value. An earlier attempt may have
        // committed only locally, and only a transaction that writes waits for the standby.
        let write = change.map_or_else(String::new, |Change { from, to }| {
            format!(
                "INSERT INTO zklock_permits AS p VALUES ({}, {to}) \
                 ON CONFLICT (path) DO UPDATE SET permits = {to} WHERE p.permits IN ({from}, {to}); ",
                Quoted(key)
            )
        });
        // This may be the lock connection, which would be closed if a blocked record outlasted its time limit.
        let statements = begin() + &limit(connection.statement_timeout) + &write;
        read_after(connection, &statements, key).await
    }

    fn missing_setup(error: &sqlx::Error) -> Option<Error> {
        pg::is(error, &[pg::UNKNOWN_TABLE]).then(missing_job_table)
    }
}

/// Runs `statements`, which begin a transaction, and then reads the record and the server's clock.
pub(super) async fn read_after(
    connection: &mut Connection,
    statements: &str,
    key: &str,
) -> sqlx::Result<(Option<i64>, i64)> {
    let text = format!(
        "{statements}SELECT (SELECT permits FROM zklock_permits WHERE path = {}), \
         floor(date_part('epoch', clock_timestamp()) * 1000)::int8; ",
        Quoted(key)
    );
    let row = connection.run(text).await?.pop().ok_or(sqlx::Error::RowNotFound)?;
    Ok((row.try_get(0)?, row.try_get(1)?))
}
