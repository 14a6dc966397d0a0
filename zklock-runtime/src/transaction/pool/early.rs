//! Takes a call's connection shortly before its grant, so that the pool's ping costs no time under the lock.
//!
//! The call sends nothing else, so the connection has no transaction, and occupies no server connection of a pooler.
//! Waiters cannot fill a pool in this way, because only a pool that is mostly free lends such a connection, and only for
//! a few round trips. `tests/load/requests/early_connection.rs` tests this module.

use std::{
    any::Any,
    fmt::Debug,
    future::{poll_fn, ready},
    sync::Arc,
    task::Poll,
    time::Duration,
};

use sqlx::Pool;
use tokio::{runtime::Handle, time::sleep};

use super::{
    request::{Checkout, Request},
    state::{PoolState, PoolStates, pool_id},
};
use crate::{
    boxed::{BoxFuture, boxed},
    store::Approach,
    sync::Mutex,
    transaction::driver::Database,
};

/// A call keeps its connection for this many round trips. After a longer wait, saving one round trip hardly matters.
const ROUND_TRIPS: u32 = 16;
const MIN_LOAN: Duration = Duration::from_millis(5);
const MAX_LOAN: Duration = Duration::from_millis(100);

/// The connection of a call that has no grant yet, or the unfinished request for it.
pub(crate) struct EarlyConnection<DB: Database> {
    pool: Pool<DB>,
    state: Arc<PoolState>,
    runtime: Handle,
    approach: Approach,
    checkout: Mutex<Option<Checkout<DB>>>,
}

/// An [`EarlyConnection`] of any database.
pub trait AnyEarlyConnection: Any + Debug + Send + Sync {
    /// Returns the channel on which the store must report whether the grant is near.
    fn approach(&self) -> Approach;

    /// Takes a connection whenever the grant comes near. The future never completes, and the caller drops it at its grant.
    fn follow_approach(&self) -> BoxFuture<'_, ()>;
}

/// Returns `None` if `pool` sends no ping, so that nothing could be saved. This function is not generic, because the
/// user's crate would otherwise compile this module again.
pub(crate) fn for_pool(pool: &dyn Any, states: &PoolStates) -> Option<Arc<dyn AnyEarlyConnection>> {
    let constructors = [
        #[cfg(feature = "postgres")]
        EarlyConnection::<sqlx::Postgres>::of,
        #[cfg(feature = "mysql")]
        EarlyConnection::<sqlx::MySql>::of,
        #[cfg(feature = "sqlite")]
        EarlyConnection::<sqlx::Sqlite>::of,
    ];
    constructors.into_iter().find_map(|construct| construct(pool, states))
}

impl<DB: Database> EarlyConnection<DB> {
    fn of(pool: &dyn Any, states: &PoolStates) -> Option<Arc<dyn AnyEarlyConnection>> {
        let pool: &Pool<DB> = pool.downcast_ref()?;
        if DB::IN_PROCESS || !pool.options().get_test_before_acquire() {
            return None;
        }

        Some(Arc::new(Self {
            pool: pool.clone(),
            state: states.of(pool),
            runtime: Handle::try_current().ok()?,
            // Most locks are free, so the grant counts as near until the store has answered.
            approach: Approach::new(true),
            checkout: Mutex::default(),
        }))
    }

    /// Returns the request that `early` has made, if that request is for `pool`.
    pub(crate) fn take(early: &dyn AnyEarlyConnection, pool: &Pool<DB>) -> Option<Checkout<DB>> {
        let early: &Self = (early as &dyn Any).downcast_ref()?;
        early.checkout.lock().take_if(|_| pool_id(&early.pool) == pool_id(pool))
    }

    /// Requests a connection if more than half of the pool is free, and returns whether it has. Two more connections
    /// must stay free, because a holder's body may use the pool beside its transaction.
    fn request_if_spare(&self) -> bool {
        let _context = self.runtime.enter();
        // A request changes the pool's counts at once, so the next call sees it.
        let _one_at_a_time = self.state.early_requests.lock();

        let capacity = self.pool.options().get_max_connections() as usize;
        let in_use = (self.pool.size() as usize).saturating_sub(self.pool.num_idle());
        if capacity.saturating_sub(in_use) <= (capacity / 2).max(2) {
            return false;
        }

        let request = Request::new(&self.pool);
        if request.had_to_queue {
            return false;
        }
        *self.checkout.lock() = Some(boxed(request.connection()));
        true
    }

    /// Waits for the requested connection, and keeps it. Returns `false` after an error, because the call then repeats
    /// its request under the lock.
    async fn receive(&self) -> bool {
        let connected = poll_fn(|context| {
            self.checkout.lock().as_mut().map_or(Poll::Pending, |checkout| checkout.as_mut().poll(context))
        });
        let connected = connected.await;

        let mut checkout = self.checkout.lock();
        *checkout = connected.ok().map(|connection| boxed(ready(Ok(connection))));
        checkout.is_some()
    }

    fn give_back(&self) {
        // Dropping a pool connection spawns a task, and this thread may not be inside a runtime.
        let _context = self.runtime.enter();
        *self.checkout.lock() = None;
    }
}

impl<DB: Database> AnyEarlyConnection for EarlyConnection<DB> {
    fn approach(&self) -> Approach {
        self.approach.clone()
    }

    fn follow_approach(&self) -> BoxFuture<'_, ()> {
        let mut is_near = self.approach.subscribe();
        Box::pin(async move {
            while is_near.wait_for(|is_near| *is_near).await.is_ok() {
                // An abandoned request would finish in another task, where the pool's hooks lack the caller's
                // task-local values. The loan therefore starts only when the connection has arrived.
                if self.request_if_spare() && self.receive().await {
                    let loan = (ROUND_TRIPS * *self.state.round_trip.lock()).clamp(MIN_LOAN, MAX_LOAN);
                    tokio::select! {
                        biased;
                        _ = is_near.wait_for(|is_near| !is_near) => {}
                        () = sleep(loan) => {}
                    }
                    self.give_back();
                }

                // The call asks again only after it has fallen back in the queue. Otherwise the successor of a slow holder
                // would take one connection after another.
                _ = is_near.wait_for(|is_near| !is_near).await;
            }
        })
    }
}

impl<DB: Database> Drop for EarlyConnection<DB> {
    fn drop(&mut self) {
        self.give_back();
    }
}

impl_debug!([DB: Database] EarlyConnection<DB>);
