//! Takes a connection, and begins a call's own transaction on it.

use std::{sync::Arc, time::Duration};

use sqlx::Pool;
use tokio::time::{sleep, timeout};

use super::{
    begin::before_the_body,
    nesting::{check_nesting, explain_exhausted_pool, nesting_error},
    patience::Patience,
};
use crate::{
    call::{acquire::with_connection, granted::Call},
    error::Error,
    transaction::{self, Begin, Connected, Database, Once, Tx, TxSpec},
};

/// How often a holder that waits for a connection checks whether its own waiters are to blame.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Begins a transaction on `pool`, and makes it known to nested calls.
pub(super) async fn begin_own<'a, DB: Database>(
    call: &mut Call,
    spec: TxSpec,
    pool: &Pool<DB>,
    once: Option<&Arc<Once>>,
) -> Result<Tx<'a, DB>, Error> {
    check_nesting(call, spec, pool)?;
    let (locks, mut patience) = (call.guard.locks().clone(), Patience::take::<DB>(call));
    let fence = locks.databases().fence();
    let mut tx = loop {
        let connected = connect(call, patience.as_deref_mut(), pool).await.map_err(before_the_body)?;
        let attempt = Begin {
            pool: pool.clone(),
            hold: call.guard.hold().clone(),
            spec,
            background: locks.background().clone(),
            fence: fence.clone(),
            grace: locks.grace(),
            once: once.cloned(),
            row_wait: patience
                .as_ref()
                .filter(|_| !spec.unfenced)
                .and_then(|patience| patience.row_wait::<DB>()),
        };
        match (attempt.on(connected).await, &mut patience) {
            (Err(Error::Busy { .. }), Some(patience)) => patience.ask_again(call).await?,
            (begun, _) => break begun.map_err(before_the_body)?,
        }
    };
    if let Some(nested) = nesting_error(call, spec, &tx) {
        tx.rollback().await;
        return Err(nested);
    }
    if let (Some(running), Some(connection)) = (tx.running().cloned(), tx.connection_id()) {
        if running.row.is_some() {
            drop(fence.sweep_if_due(running.pool(), locks.store()));
        }
        call.frame.set_transaction(running, connection);
    }
    Ok(tx)
}

/// Waits for a connection. While its own waiters occupy the pool, the call waits without its lock.
async fn connect<DB: Database>(
    call: &mut Call,
    patience: Option<&mut Patience>,
    pool: &Pool<DB>,
) -> Result<Connected<DB>, Error> {
    let locks = call.guard.locks().clone();
    let mut patience = patience.filter(|patience| !patience.is_try());
    loop {
        let patience = tokio::select! {
            biased;
            connected = Connected::to(pool, call.guard.hold(), locks.databases().fence()) => {
                return connected.map_err(|error| explain_exhausted_pool(call, pool, error));
            }
            Some(patience) = async {
                let patience = patience.as_deref_mut()?;
                starved_by_waiters(call, pool).await;
                Some(patience)
            } => patience,
        };
        call.guard.give_up();
        let wait = timeout(patience.remaining().unwrap_or(Duration::MAX), transaction::pool::acquire(pool));
        let connection = Box::pin(wait).await.unwrap_or(Err(sqlx::Error::PoolTimedOut));
        let connection = connection.map_err(|error| {
            explain_exhausted_pool(call, pool, transaction::failed(call.guard.hold(), error))
        })?;
        // A call that keeps the connection cannot be starved again. Only half of the pool may be kept in
        // this way, because those calls would otherwise starve the next holders in turn.
        let waiters = locks.databases().waiters::<DB>().filter(|_| locks.databases().is_installed(pool));
        if let Some(_permit) = waiters.and_then(|waiters| waiters.try_acquire_owned().ok()) {
            with_connection(patience.ask_again(call)).await?;
            return Ok(Connected::Idle(connection));
        }
        drop(connection);
        patience.ask_again(call).await?;
    }
}

/// Completes when `pool` is exhausted while a call that has a connection waits for the lock of `call`.
async fn starved_by_waiters<DB: Database>(call: &Call, pool: &Pool<DB>) {
    let waiters = call.guard.locks().wait_graph();
    loop {
        sleep(CHECK_INTERVAL).await;
        // A re-entered lock belongs to an enclosing call, so this call cannot give it up.
        let mut granted = call.guard.hold().parts().iter().filter(|part| !part.is_nested());
        if !transaction::pool::has_room(pool)
            && granted.any(|part| waiters.has_waiter_with_connection(part.path()))
        {
            return;
        }
    }
}
