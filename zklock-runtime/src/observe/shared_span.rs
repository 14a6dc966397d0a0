//! Carries the span of a call to the tasks and threads that work for that call.
//!
//! An open span keeps all of its parents open, including the span of the application's request. Only the
//! call and its unfinished tasks may therefore own a [`SharedSpan`]. State that can outlive them, such as
//! the `Hold`, stores a [`WeakSpan`].

use std::{
    future::poll_fn,
    ptr,
    sync::{Arc, Weak},
};

use tracing::{Dispatch, Span, dispatcher};
use tracing_subscriber::Registry;

use super::tell;
use crate::boxed::{BoxFuture, boxed};

/// The name of the span in which `after_commit` work runs.
const AFTER_COMMIT: &str = "after_commit";

/// A handle that keeps a span open. It is empty, and allocates nothing, if the span is disabled.
///
/// Unlike the methods of `tracing`, those of this type catch a panic of the subscriber, which must not
/// skip a rollback or a release.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedSpan(Option<Arc<OpenSpan>>);

impl SharedSpan {
    pub(crate) fn new(span: Span) -> Self {
        Self((!span.is_disabled()).then(|| Arc::new(OpenSpan(span))))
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
        let Some(OpenSpan(span)) = self.0.as_deref() else { return work() };
        let mut entered = None;
        tell(|| entered = Some(span.enter()));

        let output = work();
        drop_with(subscriber_of(span), entered);
        output
    }

    /// Does the same as [`boxed`], but the result polls `future` inside the span.
    pub(crate) fn boxed<'a, T: 'a>(self, future: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
        self.instrument(boxed(future))
    }

    /// Returns a future that polls `future` inside the span.
    pub(crate) fn instrument<'a, T: 'a>(self, future: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        if self.is_empty() {
            return future;
        }

        // The tuple drops the future first, so that its destructors can still upgrade a `WeakSpan`.
        let mut instrumented = (future, self);
        Box::pin(poll_fn(move |context| {
            let (future, span) = &mut instrumented;
            span.in_scope(|| future.as_mut().poll(context))
        }))
    }

    /// Starts a child span for `after_commit` work. Entering the parent instead would add the work to the
    /// parent's duration.
    ///
    /// If other such work has led to the call, the new span starts a trace of its own. A chain of batches would
    /// otherwise nest its spans without a limit, and closing them would overflow the stack. `is_chained` says that
    /// the other work has awaited the call. If it has spawned a task instead, only the parents of the span show that.
    pub(crate) fn start_after_commit(&self, is_chained: bool) -> Self {
        let Some(OpenSpan(parent)) = self.0.as_deref() else { return Self::default() };

        // The id of the parent is valid only in the parent's subscriber, which may not be this thread's.
        let start = |(id, subscriber): (&tracing::Id, &Dispatch)| {
            let is_chained = is_chained || is_inside_after_commit(id, subscriber);
            let parent = (!is_chained).then(|| id.clone());
            let span = with_default(
                subscriber,
                || tracing::info_span!(target: "zklock", parent: parent, AFTER_COMMIT),
            );
            if is_chained {
                span.follows_from(id);
            }
            Self::new(span)
        };
        let mut child = None;
        tell(|| child = parent.with_subscriber(start));
        child.unwrap_or_default()
    }
}

/// Returns whether the span `id` or one of its parents belongs to `after_commit` work. Only a subscriber that is
/// built on a [`Registry`] reveals the parents. Under another subscriber, work that spawns its successor nests its
/// spans without a limit, unless the application gives the spawned task a span with `parent: None`.
fn is_inside_after_commit(id: &tracing::Id, subscriber: &Dispatch) -> bool {
    use tracing_subscriber::registry::LookupSpan as _;

    let Some(span) = subscriber.downcast_ref::<Registry>().and_then(|registry| registry.span(id)) else {
        return false;
    };
    span.scope().any(|span| span.name() == AFTER_COMMIT && span.metadata().target() == "zklock")
}

/// A span that any thread may close.
#[derive(Debug)]
struct OpenSpan(Span);

impl Drop for OpenSpan {
    fn drop(&mut self) {
        let span = std::mem::replace(&mut self.0, Span::none());
        let subscriber = subscriber_of(&span);
        drop_with(subscriber, span);
    }
}

fn subscriber_of(span: &Span) -> Option<Dispatch> {
    span.with_subscriber(|(_, subscriber)| subscriber.clone())
}

/// Drops `value`, which can close a span, while that span's `subscriber` is the default of this thread. In
/// tracing-subscriber 0.3.24, the registry's `DataInner::clear` releases the parent through the thread's default,
/// and that may be another subscriber. `tests/service/traces` has a call with a subscriber of its own.
fn drop_with(subscriber: Option<Dispatch>, value: impl Sized) {
    tell(|| match subscriber {
        Some(subscriber) => with_default(&subscriber, || drop(value)),
        None => drop(value),
    });
}

/// Runs `work` while `subscriber` is the default of this thread, but sets no scoped default if it already is.
///
/// In tracing-core 0.1.37, a scoped default on any thread makes `get_default` refuse nested calls on all threads.
/// A layer that asks for `Span::current()` would then find no span. `tests/service/traces` has such a layer.
fn with_default<T>(subscriber: &Dispatch, work: impl FnOnce() -> T) -> T {
    let is_default = subscriber.downcast_ref::<Registry>().is_some_and(|registry| {
        dispatcher::get_default(|default| {
            default.downcast_ref().is_some_and(|other| ptr::eq(registry, other))
        })
    });
    if is_default { work() } else { dispatcher::with_default(subscriber, work) }
}

/// A handle to a span that does not keep the span open.
#[derive(Debug, Default)]
pub(crate) struct WeakSpan(Weak<OpenSpan>);

impl WeakSpan {
    /// Returns an empty handle if the call and its tasks have ended.
    pub(crate) fn upgrade(&self) -> SharedSpan {
        SharedSpan(self.0.upgrade())
    }
}
