//! Who waits for a change of a hold.

use std::{
    future::Future,
    panic::{self, AssertUnwindSafe},
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
};

use pin_project_lite::pin_project;
use tokio::sync::{Notify, futures::OwnedNotified};
use tracing::error;

use super::Hold;
use crate::error::LostReason;

impl Hold {
    /// Wakes those who wait, after a change. One notifier serves a grant and all that enters it again: whoever waits for an
    /// end of one waits for them all.
    pub(super) fn notify(&self) {
        let root = self.root();
        // In one order with the change itself, as `changed` is with the look at it: either that one sees the change, or
        // this one its notifier.
        if root.is_waited_for.load(Ordering::SeqCst)
            && let Some(changed) = root.changed.get()
        {
            // Wakers are the code of others: one that panics must not stop whoever ends or passes on what they wait for.
            if panic::catch_unwind(AssertUnwindSafe(|| changed.notify_waiters())).is_err() {
                error!(target: "zklock", path = %self.path, "a waker panicked");
            }
        }
    }

    /// What wakes those who wait. To be asked for, and registered with, before the state is looked at.
    fn changed(&self) -> &Arc<Notify> {
        let root = self.root();
        let changed = root.changed.get_or_init(Arc::default);
        root.is_waited_for.store(true, Ordering::SeqCst);
        changed
    }

    /// Resolves when the contender is gone. Cancel-safe.
    pub(crate) async fn gone(&self) {
        while !self.is_gone() {
            // Made before the look, else a change in between would be missed.
            let change = self.change();
            if self.is_gone() {
                return;
            }
            change.await;
        }
    }

    /// The same of a hold that was given back; at once where it is kept for a transaction around it, which may wait for the
    /// caller. Cancel-safe.
    pub(crate) async fn released(&self) {
        if !self.is_kept() {
            self.gone().await;
        }
    }

    /// Resolves with the reason when the hold is over, the clocks included only as far as somebody acts on them.
    /// Cancel-safe.
    pub(crate) async fn ended(&self) -> LostReason {
        loop {
            let change = self.change();
            if let Some(reason) = self.noted_end() {
                return reason;
            }
            change.await;
        }
    }

    pub(crate) fn poll_ended(
        &self,
        change: &mut Option<Pin<Box<Change>>>,
        context: &mut Context<'_>,
    ) -> Poll<LostReason> {
        loop {
            let change = change.get_or_insert_with(|| Box::pin(self.change()));
            if change.as_mut().poll(context).is_pending() {
                return self.noted_end().map_or(Poll::Pending, Poll::Ready);
            }
            change.set(self.change());
        }
    }

    /// The next change of state: from the moment on at which this is called, so that it comes before the look at the state.
    pub(crate) fn change(&self) -> Change {
        match self.joint() {
            [] => Change::One { changed: self.changed().clone().notified_owned() },
            parts => Change::Any { parts: parts.iter().map(|part| Box::pin(part.change())).collect() },
        }
    }
}

pin_project! {
    /// A change of a hold, or of one among those that it is made of.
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
