//! Delays the report that a `once` call was refused its lock, because the call may still return a
//! stored result.

use std::{cell::Cell, future::poll_fn};

use super::{CallSpan, outcome};
use crate::{boxed::BoxFuture, error::Error};

tokio::task_local! {
    /// Receives the span of a refused request while [`Refusal::defer`] polls that request.
    static REFUSED: Cell<Option<CallSpan>>;
}

/// Keeps the span of a refused lock request open. Dropping this value reports the end of the call.
#[derive(Default)]
pub struct Refusal(Option<CallSpan>);

impl Refusal {
    /// Wraps `request`, a future that acquires a lock. If the request fails, its span stays open in
    /// `self`.
    pub fn defer<T>(&mut self, mut request: BoxFuture<'_, T>) -> impl Future<Output = T> {
        poll_fn(move |context| {
            REFUSED.sync_scope(Cell::new(None), || {
                let polled = request.as_mut().poll(context);
                self.0 = REFUSED.with(Cell::take);
                polled
            })
        })
    }

    /// Reports `replay`, the result of looking for a stored result, as the outcome of the call.
    pub fn finish<R>(self, replay: Result<R, Error>) -> Result<R, Error> {
        if let Some(span) = &self.0 {
            outcome(span, replay.as_ref().map_or_else(Error::kind, |_| "repeated"));
        }
        replay
    }

    /// Passes the span of a refused request to the enclosing [`defer`](Self::defer). If there is
    /// none, the span is closed.
    pub(crate) fn keep(span: CallSpan) {
        let _ = REFUSED.try_with(|refused| refused.set(Some(span)));
    }
}

impl_debug!(Refusal);
