//! Looks up the stored result for a call that did not get its lock, inside the transaction of its caller.

use sqlx::{PgConnection, Postgres, Row as _, raw_sql};

use crate::transaction::{
    driver::records::{Claims, Record},
    joined::sql_transaction::{DynTransaction, SqlError},
    once::look_up::is_finished,
    once_key::Once,
};

/// Returns the record of a finished call with the key `once`, without waiting for a running one. A
/// savepoint keeps a failed read from aborting the transaction. An error means that the savepoint has failed.
pub(crate) async fn look_up(
    tx: &mut dyn DynTransaction,
    table: &str,
    once: &Once,
) -> Result<Option<Record>, SqlError> {
    tx.query("SAVEPOINT zklock_look_up", &[]).await?;
    // A migration may have locked the table. The rollback also restores the caller's `lock_timeout`.
    let found = match tx.query("SET LOCAL lock_timeout = '250ms'", &[]).await {
        Ok(_) => Postgres::read_record(tx, table, once).await.unwrap_or(None),
        Err(_) => None,
    };
    tx.query("ROLLBACK TO SAVEPOINT zklock_look_up", &[]).await?;
    tx.query("RELEASE SAVEPOINT zklock_look_up", &[]).await?;

    Ok(found.filter(is_finished))
}

/// Returns whether a read cannot change what the transaction's later statements see. `SHOW` takes no snapshot.
pub(crate) async fn reads_latest_data(connection: &mut PgConnection) -> Result<bool, SqlError> {
    let rows =
        raw_sql("SHOW transaction_isolation").fetch_all(connection).await.map_err(SqlError::from_sqlx)?;
    Ok(rows.first().is_some_and(|row| row.try_get(0).is_ok_and(|level: &str| level.starts_with("read "))))
}
