//! Carries the span of a call to the tasks and threads that work for that call.
//!
//! An open span keeps all of its parents open, including the span of the application's request. Only the
//! call and its unfinished tasks may therefore own a [`SharedSpan`]. State that can outlive them, such as
//! the `Hold`, stores a [`WeakSpan`].

use std::{
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll},
};

use tracing::Span;

use super::tell;
use crate::boxed::{BoxFuture, boxed};

/// A handle that keeps a span open. It is empty, and allocates nothing, if the span is disabled.
///
/// Unlike the methods of `tracing`, those of this type catch a panic of the subscriber, which must not
/// skip a rollback or a release.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedSpan(Option<Arc<Span>>);

impl SharedSpan {
    pub(crate) fn new(span: Span) -> Self {
        Self((!span.is_disabled()).then(|| Arc::new(span)))
    }

    /// Returns the span that this thread has entered last.
    pub(crate) fn current() -> Self {
        let mut current = Self::default();
        tell(|| current = Self::new(Span::current()));
        current
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn downgrade(&self) -> WeakSpan {
        WeakSpan(self.0.as_ref().map_or_else(Weak::new, Arc::downgrade))
    }

    /// Runs `work` inside the span.
    pub(crate) fn in_scope<T>(&self, work: impl FnOnce() -> T) -> T {
        let mut entered = None;
        if let Some(span) = &self.0 {
            tell(|| entered = Some(span.enter()));
        }

        let output = work();
        tell(|| drop(entered));
        output
    }

    /// Does the same as [`boxed`], but the result polls `future` inside the span.
    pub(crate) fn boxed<'a, T: 'a>(self, future: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
        self.instrument(boxed(future))
    }

    /// Returns a future that polls `future` inside the span.
    pub(crate) fn instrument<'a, T: 'a>(self, future: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        if self.is_empty() { future } else { Box::pin(Instrumented { future, span: self }) }
    }

    /// Starts a child span for `after_commit` work. Entering the parent instead would add the work to the
    /// parent's duration.
    #[cfg(feature = "sqlx")]
    pub(crate) fn start_after_commit(&self) -> Self {
        let Some(parent) = &self.0 else { return Self::default() };

        // The id of the parent is valid only in the parent's subscriber, which may not be this thread's.
        let start = |(id, subscriber): (&tracing::Id, &tracing::Dispatch)| {
            let create = || tracing::info_span!(target: "zklock", parent: id, "after_commit");
            Self::new(tracing::dispatcher::with_default(subscriber, create))
        };
        let mut child = None;
        tell(|| child = parent.with_subscriber(start));
        child.unwrap_or_default()
    }
}

/// A handle to a span that does not keep the span open.
#[derive(Debug, Default)]
pub(crate) struct WeakSpan(Weak<Span>);

impl WeakSpan {
    /// Returns an empty handle if the call and its tasks have ended.
    pub(crate) fn upgrade(&self) -> SharedSpan {
        SharedSpan(self.0.upgrade())
    }
}

struct Instrumented<'a, T> {
    /// This field is dropped first, so that its destructors can still upgrade a [`WeakSpan`].
    future: BoxFuture<'a, T>,
    span: SharedSpan,
}

impl<T> Future for Instrumented<'_, T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let Self { future, span } = self.get_mut();
        span.in_scope(|| future.as_mut().poll(context))
    }
}
