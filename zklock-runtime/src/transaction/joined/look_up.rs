//! Looks up the stored result for a joined call with an idempotency key that did not get its lock.

use std::{sync::Arc, time::Duration};

use super::{OuterOwner, recovery::pass_to_next_statement, sql_transaction::SqlError};
use crate::transaction::{
    driver::{Database, connection_id, records::Record},
    once::{in_flight::InFlight, look_up::is_finished},
    once_key::Once,
    pool::{
        second_connection::{self, IfPoolIsFull},
        state::PoolStates,
        tables::ONCE_TABLE,
    },
};

/// Does the same as `once::finished_record` for a call in the open transaction on `connection`, and
/// leaves that transaction as it was. `has_snapshot` says that the transaction has already run a
/// query. After an error, the transaction may be aborted.
pub(crate) async fn finished_record_beside<DB: Database>(
    connection: &mut DB::Connection,
    owner: OuterOwner<DB>,
    has_snapshot: bool,
    states: &PoolStates,
    once: Arc<Once>,
    time_limit: Duration,
) -> Result<Option<Record>, SqlError> {
    // If an enclosing call has claimed the same key, the transaction would show that call's
    // unfinished record.
    if InFlight::is_around(connection_id::<DB>(connection), &once) {
        return Ok(None);
    }

    // PostgreSQL reads in the transaction itself, which has the right database, schema and role.
    #[cfg(feature = "postgres")]
    if let Some(connection) = (connection as &mut dyn std::any::Any).downcast_mut::<sqlx::PgConnection>() {
        use crate::transaction::dialect::postgres::look_up::{look_up, reads_latest_data};
        let table = match &owner {
            OuterOwner::Ours(outer) => states.of(outer.pool()).tables.names().once,
            // A first read would fix the snapshot before the caller holds any lock.
            _ if !has_snapshot && !reads_latest_data(connection).await? => return Ok(None),
            _ => ONCE_TABLE.into(),
        };
        return look_up(connection, &table, &once).await;
    }

    // On the other databases, a read in the transaction would fix its snapshot or lock a gap.
    let Some(pool) = owner.pool() else { return Ok(None) };
    let location = DB::location(connection, ONCE_TABLE).await;
    if let Err(error) = &location {
        pass_to_next_statement::<DB>(connection, error).await;
    }
    let Ok(Some(location)) = location else { return Ok(None) };

    let read = second_connection::run(pool, IfPoolIsFull::Connect, Some(4 * time_limit), move |second| {
        let once = once.clone();
        let location = location.clone();
        Box::pin(async move {
            if DB::location(second, ONCE_TABLE).await? != Some(location) {
                return Ok(None);
            }
            DB::read_committed(second, ONCE_TABLE, &once).await
        })
    });
    Ok(read.await.flatten().filter(is_finished))
}
