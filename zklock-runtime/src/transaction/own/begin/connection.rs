//! Supplies the connection on which a call's own transaction runs.
//!
//! A call in the store's queue takes no connection before its grant. Preparing one would save round trips under the
//! lock, but its BEGIN would occupy a server connection of a pooler, and the pool's hooks would run before the lock.

use std::sync::Arc;

use sqlx::{Pool, pool::PoolConnection};
use tokio::runtime::Handle;
use uuid::Uuid;

use crate::{
    boxed::boxed,
    error::Error,
    hold::Hold,
    transaction::{
        driver::{Database, Driver},
        errors::failed,
        pool::state::PoolState,
    },
};

/// The connection for a call's own transaction. Pass it to `Begin::on` before any other await.
pub(crate) enum Connected<DB: Database> {
    /// The call has a transaction lock, so its transaction is already open.
    Begun(Box<Begun<DB>>),
    Idle(PoolConnection<DB>),
}

impl<DB: Database> Connected<DB> {
    /// Returns the connection that has taken the lock `hold`, or else waits for one from `pool`.
    pub(crate) async fn to(pool: &Pool<DB>, hold: &Arc<Hold>, state: &PoolState) -> Result<Self, Error> {
        if Handle::try_current().is_err() {
            let advice = "a transaction needs a Tokio runtime; call this function from within one";
            return Err(failed(hold, sqlx::Error::InvalidArgument(advice.to_owned())));
        }
        match hold.take_transaction() {
            Some(begun) => Ok(Self::Begun(Box::new(begun))),
            None => boxed(state.shortage.connection(pool, hold)).await.map(Self::Idle),
        }
    }
}

/// An open transaction in which the call has already acquired its lock and written its fencing
/// token. The lock is released when the transaction ends.
#[derive(Debug)]
pub(crate) struct Begun<DB: Driver> {
    pub(in crate::transaction) connection: PoolConnection<DB>,
    pub(in crate::transaction) writer: Uuid,
    pub(in crate::transaction) identity: DB::Identity,
    /// Whether the transaction has also inserted the `once` record.
    pub(in crate::transaction) is_claimed: bool,
    pub(in crate::transaction) round_trip: std::time::Duration,
}
