//! Acquires the locks of a call that will need a connection from a pool.
//!
//! The call first enters the pool's [`CallQueue`], and is parked there if the pool has no connection in sight. While the
//! call then waits for its lock, it may take its connection early.

use std::{future::poll_fn, pin::pin, sync::Arc, time::Duration};

use super::{Acquiring, LockRequest, Trace, Via, as_running_call, check_open, is_new_call};
use crate::{
    background::clock::Tick,
    boxed::boxed,
    call::{
        chain,
        nested_wait::{self, Wait},
    },
    error::{Error, Topic},
    handle::guard::Guard,
    transaction::pool::{
        call_queue::{CallQueue, Priority, Slot, Turn},
        early::AnyEarlyConnection,
    },
};

/// However long a call was parked, it may wait for its lock for this long, unless its `wait` is shorter. A store
/// could not grant even a free lock in the last moments of a `wait`.
const MIN_LOCK_WAIT: Duration = Duration::from_secs(1);

/// How a call that begins its own transaction gets its lock and its connection.
#[derive(Debug)]
pub struct PoolRoute {
    pub(crate) queue: Arc<CallQueue>,
    pub(crate) early: Option<Arc<dyn AnyEarlyConnection>>,
    /// How the call asks the store.
    pub(crate) via: Via,
}

/// The locks of a call on a [`PoolRoute`].
pub(crate) struct Granted {
    pub(crate) guard: Guard,
    pub(crate) slot: Slot,
    /// The time from which the call's `wait` counts.
    pub(crate) asked: Tick,
}

impl LockRequest {
    pub(crate) async fn acquire_for_pool(mut self, route: Box<PoolRoute>) -> Result<Granted, Error> {
        let queue = route.queue.clone();
        let early = route.early.clone();
        let via = Via::Pool(route);
        let mut trace = self.open(&via)?;

        let is_new = is_new_call() && !self.written.is_repeat;
        let priority = if is_new { Priority::New } else { Priority::Begun };
        let background = self.locks.background();
        let (mut slot, turn) = queue.enter(self.paths.first(), self.options.kind, priority, background);

        let was_parked = turn.is_some();
        let _delays_shutdown = was_parked.then(|| self.locks.delay_shutdown());
        if let Some(turn) = turn
            && let Err(error) = boxed(self.park(&queue, &slot, turn, priority, &mut trace)).await
        {
            return Err(trace.fail(&self.locks, error));
        }

        let asked = trace.asked;
        let request = self.ask_and_connect(via, trace, early, &slot);
        let guard =
            if was_parked { boxed(ask_after_parking(request, &slot)).await? } else { request.await? };

        slot.on_grant();
        Ok(Granted { guard, slot, asked })
    }

    /// Returns how long the call may stay parked. A short `wait` on the call itself is meant for other holders, so
    /// such a call may still wait for a connection for as long as it could under its lock.
    pub(super) fn parking_limit(&self, queue: &CallQueue) -> Option<Duration> {
        let wait = self.options.wait?;
        if self.written.wait_is_default && !self.is_try() {
            return Some(wait);
        }
        Some(wait.max(self.options.timeout.unwrap_or(Duration::MAX).min(queue.acquire_timeout)))
    }

    /// Waits for the call's turn, and then moves `trace.asked` forward if too little is left of `wait`.
    async fn park(
        &self,
        queue: &CallQueue,
        slot: &Slot,
        turn: Turn,
        priority: Priority,
        trace: &mut Trace,
    ) -> Result<(), Error> {
        let Self { locks, options, written, .. } = self;
        check_open(locks)?;
        let limit = Wait { limit: self.parking_limit(queue), is_default: written.wait_is_default };
        let until = nested_wait::wait_until(limit, trace.asked, chain::current().as_deref());

        tokio::select! {
            biased;
            () = locks.closed() => return Err(Error::closed()),
            _ = turn => {}
            () = locks.background().sleep_until(until) => match priority {
                Priority::Begun => slot.skip_queue(),
                Priority::New => return Err(self.overloaded(self.paths.first(), Topic::PoolQueue)),
            }
        }

        if until < limit.end(trace.asked) {
            // The `timeout` of an enclosing call limits the wait, and the call gets its share of what is left of that.
            trace.asked = locks.clock().now();
        } else if let Some(wait) = options.wait {
            let parked = locks.clock().elapsed(trace.asked);
            trace.asked = trace.asked + parked.saturating_sub(wait.saturating_sub(MIN_LOCK_WAIT));
        }
        Ok(())
    }

    /// Asks for the locks, and lets `early` take the call's connection meanwhile.
    async fn ask_and_connect(
        self,
        via: Via,
        trace: Trace,
        early: Option<Arc<dyn AnyEarlyConnection>>,
        slot: &Slot,
    ) -> Result<Guard, Error> {
        // The store reports only on the first path of a list, and a try would often abandon its request to the pool.
        let follows_approach = matches!(&via, Via::Pool(route) if matches!(route.via, Via::Early(_)))
            && self.paths.iter().nth(1).is_none();
        let early = early.filter(|_| !self.is_try());

        match (self.ask(via, trace), early) {
            (Acquiring::Ready(guard), _) => guard,
            (Acquiring::Pending(granting), None) => granting.await,
            (Acquiring::Pending(mut granting), Some(early)) => tokio::select! {
                biased;
                granted = &mut granting => granted,
                () = early.connect(follows_approach, slot.front()) => granting.await,
            },
        }
    }
}

/// Awaits the `request` of a call that was parked. A shutdown that has begun meanwhile lets that call finish.
async fn ask_after_parking<T>(request: impl Future<Output = T>, slot: &Slot) -> T {
    let mut request = pin!(as_running_call(request));
    let mut unasked = Some(slot);
    poll_fn(|context| {
        let polled = request.as_mut().poll(context);
        if let Some(slot) = unasked.take() {
            slot.on_asked();
        }
        polled
    })
    .await
}
