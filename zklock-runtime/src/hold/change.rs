//! Futures that wait for a hold to end or to leave the queue.

use std::{
    future::Future,
    panic::{self, AssertUnwindSafe},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use pin_project_lite::pin_project;
use tokio::sync::{Notify, futures::OwnedNotified};
use tracing::error;

use super::{Hold, State};
use crate::error::LostReason;

impl Hold {
    /// Wakes the tasks that wait for this hold to change. Nested holds share the notifier of their
    /// root, so a task that waits on a nested hold also wakes when an enclosing hold ends.
    pub(super) fn notify(&self) {
        let root = self.root();
        // The state change before this load is `SeqCst`, and so is the update in `changed`. Either
        // the waiting task sees the new state, or this load sees `is_watched`.
        if root.life.load().is_watched
            && let Some(changed) = root.changed.get()
        {
            // A waker is foreign code. If it panics, the caller must still finish ending the hold.
            if panic::catch_unwind(AssertUnwindSafe(|| changed.notify_waiters())).is_err() {
                error!(target: "zklock", path = %self.path, "a waker panicked");
            }
        }
    }

    /// Returns the notifier. To avoid a lost wake-up, register with it before reading the state.
    fn changed(&self) -> &Arc<Notify> {
        let root = self.root();
        let changed = root.changed.get_or_init(Arc::default);
        root.life.update(|life| life.is_watched = true);
        changed
    }

    /// Waits until the store has removed this hold's queue entry. This future is cancel-safe.
    pub(crate) async fn gone(&self) {
        while !self.is_gone() {
            // Register before checking again, so that a removal in between is not missed.
            let change = self.change();
            if self.is_gone() {
                return;
            }
            change.await;
        }
    }

    /// Waits until the queue entry of a released hold is removed. This future is cancel-safe.
    ///
    /// It returns at once if an enclosing transaction keeps the lock, because that transaction
    /// cannot end before the caller returns.
    pub(crate) async fn released(&self) {
        if !self.is_kept() {
            self.gone().await;
        }
    }

    /// Waits until the hold has ended or was released, and returns the reason. A passed deadline
    /// counts once the reaper or `check` has acted on it. This future is cancel-safe.
    pub(crate) async fn ended(&self) -> LostReason {
        loop {
            let change = self.change();
            if let Some(reason) = self.recorded_end() {
                return reason;
            }
            change.await;
        }
    }

    /// The polling form of [`ended`](Self::ended). The caller keeps `change` between polls.
    pub(crate) fn poll_ended(
        &self,
        change: &mut Option<Pin<Box<Change>>>,
        context: &mut Context<'_>,
    ) -> Poll<LostReason> {
        loop {
            let change = change.get_or_insert_with(|| Box::pin(self.change()));
            if change.as_mut().poll(context).is_pending() {
                return self.recorded_end().map_or(Poll::Pending, Poll::Ready);
            }
            change.set(self.change());
        }
    }

    /// Returns the end that a transition has recorded in this hold or in an enclosing one. Only such
    /// an end notifies, so the waiting futures do not read the clock.
    fn recorded_end(&self) -> Option<LostReason> {
        match self.state() {
            State::Held if self.is_writer_in_reader() => Some(LostReason::Released),
            State::Held | State::Committing => self.recorded_outer_end(),
            State::Released => Some(LostReason::Released),
            State::Ended(reason) => Some(reason),
        }
    }

    fn recorded_outer_end(&self) -> Option<LostReason> {
        let end = |parent: &Arc<Self>| {
            if parent.is_kept() { parent.recorded_outer_end() } else { parent.recorded_end() }
        };
        self.parents().iter().find_map(end)
    }

    /// Returns a future that resolves at the first change after this call, even if it is polled
    /// later.
    pub(crate) fn change(&self) -> Change {
        match self.list_parts() {
            [] => Change::One { changed: self.changed().clone().notified_owned() },
            parts => Change::Any { parts: parts.iter().map(|part| Box::pin(part.change())).collect() },
        }
    }
}

pin_project! {
    /// A future that resolves when a hold changes, or any part of a hold for a list of paths.
    #[project = Which]
    pub(crate) enum Change {
        One { #[pin] changed: OwnedNotified },
        Any { parts: Vec<Pin<Box<Change>>> },
    }
}

impl Future for Change {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        match self.project() {
            Which::One { changed } => changed.poll(context),
            Which::Any { parts } => {
                let has_changed = parts.iter_mut().any(|part| part.as_mut().poll(context).is_ready());
                if has_changed { Poll::Ready(()) } else { Poll::Pending }
            }
        }
    }
}
