//! Takes a call's connection before its grant, so that the call does not wait for the pool under its lock.
//!
//! - A pool that is mostly free lends a connection for a few round trips, when ZooKeeper reports that the grant is near.
//!   That saves the pool's ping.
//! - A full pool is asked by the first waiters of a path, side by side. Each holder would otherwise wait in the pool's
//!   queue in turn, while all other waiters wait for it.
//!
//! The call sends nothing else, so the connection has no transaction, and occupies no server connection of a pooler.
//! Waiters cannot fill a pool in either way, because they get at most half of it, and only briefly. A holder does not
//! simply pass its connection on, because the pool's hooks may have prepared that connection for one user or tenant.
//! `tests/load/requests/early_connection.rs` and `tests/load/overload/busy_pool.rs` test this module.

use std::{
    any::Any,
    fmt::Debug,
    future::{poll_fn, ready},
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Poll,
    time::Duration,
};

use futures_util::future::OptionFuture;
use sqlx::Pool;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, sleep_until},
};

use super::{
    call_queue::Front,
    request::{Checkout, Request, has_room},
    state::{PoolState, pool_id},
};
use crate::{
    boxed::{BoxFuture, boxed},
    store::Approach,
    sync::{Mutex, race},
    transaction::driver::Database,
};

/// A call keeps its connection for this many round trips. After a longer wait, saving one round trip hardly matters.
const ROUND_TRIPS: u32 = 16;
const MIN_LOAN: Duration = Duration::from_millis(5);
const MAX_LOAN: Duration = Duration::from_millis(100);

/// How long a call waits for its lock before it asks a full pool. An attempt to take a transaction lock needs a
/// connection of its own, and has ended by then.
const FULL_POOL_DELAY: Duration = Duration::from_millis(100);

/// A call keeps the connection of a full pool for as long as it has waited for it, but at most for this long.
const MAX_FULL_POOL_LOAN: Duration = Duration::from_secs(1);

/// The connection of a call that has no grant yet, or the unfinished request for it.
pub(crate) struct EarlyConnection<DB: Database> {
    pool: Pool<DB>,
    state: Arc<PoolState>,
    runtime: Handle,
    /// This is `None` if the pool sends no ping, so that nothing could be saved.
    approach: Option<Approach>,
    /// The builder's `wait_in_database` option.
    may_ask_full_pool: bool,
    checkout: Mutex<Option<Checkout<DB>>>,
}

/// An [`EarlyConnection`] of any database.
pub(crate) trait AnyEarlyConnection: Any + Debug + Send + Sync {
    /// Returns the channel on which the store must report whether the grant is near.
    fn approach(&self) -> Option<Approach>;

    /// Takes a connection whenever that is worthwhile. The caller drops the future at its grant.
    fn connect(&self, follows_approach: bool, front: Option<Arc<Front>>) -> BoxFuture<'_, ()>;
}

impl<DB: Database> EarlyConnection<DB> {
    /// Returns `None` on SQLite, whose pool makes no round trips.
    pub(crate) fn for_call(
        pool: &Pool<DB>,
        state: &Arc<PoolState>,
        may_ask_full_pool: bool,
    ) -> Option<Arc<dyn AnyEarlyConnection>> {
        if DB::IN_PROCESS {
            return None;
        }

        Some(Arc::new(Self {
            pool: pool.clone(),
            state: state.clone(),
            runtime: Handle::try_current().ok()?,
            // Most locks are free, so the grant counts as near until the store has answered.
            approach: pool.options().get_test_before_acquire().then(|| Approach::new(true)),
            may_ask_full_pool,
            checkout: Mutex::default(),
        }))
    }

    /// Returns the request that `early` has made, if that request is for `pool`.
    pub(crate) fn take(early: &dyn AnyEarlyConnection, pool: &Pool<DB>) -> Option<Checkout<DB>> {
        let early: &Self = (early as &dyn Any).downcast_ref()?;
        early.checkout.lock().take_if(|_| pool_id(&early.pool) == pool_id(pool))
    }

    /// Takes a connection from a pool that is mostly free, whenever the grant comes near.
    async fn follow_approach(&self, approach: &Approach) {
        let mut is_near = approach.subscribe();
        while is_near.wait_for(|is_near| *is_near).await.is_ok() {
            // An abandoned request would finish in another task, where the pool's hooks lack the caller's
            // task-local values. The loan therefore starts only when the connection has arrived.
            if self.request_if_spare() && self.receive().await {
                let loan = (ROUND_TRIPS * *self.state.round_trip.lock()).clamp(MIN_LOAN, MAX_LOAN);
                drop(race(is_near.wait_for(|is_near| !is_near), sleep(loan)).await);
                self.give_back();
            }

            // The call asks again only after it has fallen back in the queue. Otherwise the successor of a slow holder
            // would take one connection after another.
            _ = is_near.wait_for(|is_near| !is_near).await;
        }
    }

    /// Asks a full pool for a connection, once the call is among the first waiters of its path.
    async fn follow_front(&self, front: &Front) {
        let delay_ends = Instant::now() + FULL_POOL_DELAY;
        let _position = front.positions.acquire().await;
        sleep_until(delay_ends).await;

        loop {
            let granted = front.granted.notified();
            // If other holders need the whole pool, a connection that waits for a slow holder lowers the rate of commits.
            let is_worthwhile = self.state.calls.has_few_holders() || front.is_pool_bound.load(Relaxed);
            if is_worthwhile
                && !has_room(&self.pool)
                && self.checkout.lock().is_none()
                && let Ok(_permit) = self.state.calls.waiters.try_acquire()
            {
                let asked = Instant::now();
                *self.checkout.lock() = Some(boxed(Request::new(&self.pool).connection()));
                if self.receive().await {
                    sleep(asked.elapsed().clamp(MIN_LOAN, MAX_FULL_POOL_LOAN)).await;
                    self.give_back();
                    front.is_pool_bound.store(false, Relaxed);
                }
            }

            // The call asks again only after the queue has moved, so the waiters of a stuck holder leave the pool alone.
            granted.await;
        }
    }

    /// Requests a connection if more than half of the pool is free, and returns whether it has. Two more connections
    /// must stay free, because a holder's body may use the pool beside its transaction.
    fn request_if_spare(&self) -> bool {
        let _context = self.runtime.enter();
        // A request changes the pool's counts at once, so the next call sees it.
        let _one_at_a_time = self.state.early_requests.lock();

        let capacity = self.pool.options().get_max_connections() as usize;
        let in_use = (self.pool.size() as usize).saturating_sub(self.pool.num_idle());
        if capacity.saturating_sub(in_use) <= (capacity / 2).max(2) || self.checkout.lock().is_some() {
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
    fn approach(&self) -> Option<Approach> {
        self.approach.clone()
    }

    fn connect(&self, follows_approach: bool, front: Option<Arc<Front>>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let approach = self.approach.as_ref().filter(|_| follows_approach);
            let front = front.as_deref().filter(|_| self.may_ask_full_pool);
            tokio::join!(
                OptionFuture::from(approach.map(|approach| self.follow_approach(approach))),
                OptionFuture::from(front.map(|front| self.follow_front(front))),
            );
        })
    }
}

impl<DB: Database> Drop for EarlyConnection<DB> {
    fn drop(&mut self) {
        self.give_back();
    }
}

impl_debug!([DB: Database] EarlyConnection<DB>);
