//! Stores the records of jobs in `zklock_permits`.

use sqlx::Row;

use super::{
    Postgres,
    connection::Connection,
    statements::{Quoted, begin, limit},
};
use crate::store::{
    job::Change,
    queue::jobs::{Exchange, JobServer, Stored},
};

impl JobServer for Postgres {
    async fn exchange(connection: &mut Connection, request: &Exchange) -> sqlx::Result<Stored> {
        let mut statements = begin();
        if !request.may_wait {
            // One millisecond is the shortest limit, because 0 turns the limit off.
            statements += &limit(connection.statement_timeout);
            statements += "SET LOCAL lock_timeout = 1; ";
        }

        // The row is also written if it already has the new value. An earlier attempt may have committed only
        // locally, and only a transaction that writes waits for the standby.
        let write = request.change.map_or_else(String::new, |Change { from, to }| {
            format!(
                "INSERT INTO zklock_permits AS p VALUES ({}, {to}) \
                 ON CONFLICT (path) DO UPDATE SET permits = {to} WHERE p.permits IN ({from}, {to}); ",
                Quoted(&request.key)
            )
        });
        read_after(connection, &(statements + &write), &request.key).await
    }
}

/// Runs `statements`, which begin a transaction, and then reads the record and the server's clock.
pub(super) async fn read_after(
    connection: &mut Connection,
    statements: &str,
    key: &str,
) -> sqlx::Result<Stored> {
    let text = format!(
        "{statements}SELECT (SELECT permits FROM zklock_permits WHERE path = {}), \
         floor(date_part('epoch', clock_timestamp()) * 1000)::int8; ",
        Quoted(key)
    );
    let row = connection.run(text).await?.pop().ok_or(sqlx::Error::RowNotFound)?;
    Ok((row.try_get(0)?, row.try_get(1)?))
}
