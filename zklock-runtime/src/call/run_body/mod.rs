//! Runs a body under a guard, and stops it when the lock is held no more.

#[cfg(test)]
mod tests;

use std::{
    fmt,
    future::Future,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use pin_project_lite::pin_project;

use crate::{
    call::chain::{Frame, Within},
    error::{Error, LostReason},
    handle::guard::Guard,
    hold::{Change, Hold, State},
};

impl Guard {
    /// Runs `future`, and stops it (drops it at its next await) when the lock is lost or the hold limit passes.
    ///
    /// Inside, annotated functions on the same path enter this lock again instead of waiting for it. A task that
    /// `future` spawns is not stopped with it.
    ///
    /// Errors: [`Error::Overrun`], [`Error::Lost`]. Cancel-safe: dropping it drops `future`; the guard stays.
    pub fn run<F: Future>(&self, future: F) -> impl Future<Output = Result<F::Output, Error>> {
        let run = self.supervise(future);
        let hold = self.hold().clone();
        async move {
            let output = run.await.map_err(|interrupted| interrupted.error(&hold))?;
            hold.check().map_err(|reason| hold.error(reason))?;
            Ok(output)
        }
    }

    pub(crate) fn supervise<F: Future>(&self, future: F) -> Run<'_, F> {
        let frame = Frame::body(self.locks().id(), self.hold().clone());
        self.supervise_in(frame, future)
    }

    pub(crate) fn supervise_in<F: Future>(&self, frame: Arc<Frame>, future: F) -> Run<'_, F> {
        let just_now = frame.is_just_granted();
        Run { body: Some(frame.run(future)), changed: None, guard: Supervisor::of(self), just_now }
    }
}

pin_project! {
    /// A body under a hold: polls it in place, and drops it as soon as the hold is over.
    ///
    /// A hand-written future, since an `async fn` around the body would store it twice.
    #[must_use = "futures do nothing unless polled"]
    pub struct Run<'a, F> {
        #[pin]
        body: Option<Within<F>>,
        // Not before the body has to wait: many do not. In a box, since this is a part of the future of every call.
        changed: Option<Pin<Box<Change>>>,
        guard: Supervisor<'a>,
        // Granted in this very poll: the clock is not asked once more before the body is polled for the first time.
        just_now: bool,
    }
}

/// The guard of a body. As long as one lives, the reaper speaks of a body that is to yield; else of a guard that is kept.
struct Supervisor<'a>(&'a Guard);

impl<'a> Supervisor<'a> {
    fn of(guard: &'a Guard) -> Self {
        guard.hold().body_begins();
        Self(guard)
    }
}

impl Drop for Supervisor<'_> {
    fn drop(&mut self) {
        self.0.hold().body_ends();
    }
}

/// The body was stopped, for this reason.
#[derive(Clone, Copy, Debug)]
pub struct Interrupted {
    reason: LostReason,
    /// It was polled at least once.
    has_run: bool,
}

impl Interrupted {
    /// What the caller is told, as long as nothing is known of a transaction.
    pub(crate) fn error(self, hold: &Hold) -> Error {
        hold.error(self.reason).with_rolled_back(!self.has_run)
    }
}

impl<F: Future> Future for Run<'_, F> {
    type Output = Result<F::Output, Interrupted>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut this = self.project();
        let _entered = this.guard.0.span().enter();
        let hold = this.guard.0.hold();
        let is_fresh = mem::take(this.just_now) && hold.state() == State::Held;
        // What has to wait for a change has been polled.
        let has_run = this.changed.is_some();
        if !is_fresh && let Some(reason) = stopped(hold) {
            this.body.set(None);
            return Poll::Ready(Err(Interrupted { reason, has_run }));
        }
        let Some(body) = this.body.as_mut().as_pin_mut() else {
            return Poll::Ready(Err(Interrupted { reason: LostReason::Released, has_run: true }));
        };
        if let Poll::Ready(output) = body.poll(context) {
            // Its destructors run under the lock.
            this.body.set(None);
            return Poll::Ready(Ok(output));
        }
        if hold.poll_ended(this.changed, context).is_ready()
            && let Some(reason) = stopped(hold)
        {
            this.body.set(None);
            return Poll::Ready(Err(Interrupted { reason, has_run: true }));
        }
        Poll::Pending
    }
}

/// By the clock, since the process may have been stopped. A COMMIT inside that is on its way is awaited.
fn stopped(hold: &Arc<Hold>) -> Option<LostReason> {
    if hold.is_committing() {
        return None;
    }
    hold.check().err()
}

impl<F> fmt::Debug for Run<'_, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Run").field("hold", self.guard.0.hold()).finish_non_exhaustive()
    }
}
