//! Keeps the body's value beside the steps that follow the body, so that those need not be compiled for its type.

use std::{
    mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use crate::{
    call::granted::{Call, end},
    error::Error,
    transaction::BoxFuture,
};

/// The state of a step that decides whether the caller gets the body's value.
pub(crate) enum Step<'a> {
    /// The future yields the next state.
    Running(BoxFuture<'a, Step<'static>>),
    Done,
    /// The call has failed. The future releases its lock, and yields the error.
    Releasing(BoxFuture<'static, Error>),
    Failed(Error),
}

impl<'a> Step<'a> {
    pub(crate) fn new(work: impl Future<Output = Result<(), Error>> + Send + 'a) -> Self {
        Self::Running(Box::pin(async { work.await.map_or_else(Step::Failed, |()| Step::Done) }))
    }

    pub(crate) fn release(call: Call, error: Error) -> Self {
        Self::Releasing(end(call, error))
    }

    pub(crate) fn with_value<R>(self, value: R) -> WithValue<'a, R> {
        WithValue { value: Some(value), step: self }
    }

    /// Returns the future of a step that is going to fail.
    pub(crate) fn without_value<R>(self) -> WithValue<'a, R> {
        WithValue { value: None, step: self }
    }

    fn poll(&mut self, context: &mut Context<'_>, drop_value: &mut dyn FnMut()) -> Poll<Option<Error>> {
        while let Self::Running(work) = self {
            *self = ready!(work.as_mut().poll(context));
        }
        if let Self::Releasing(release) = self {
            // The value's destructor may rely on the lock.
            drop_value();
            *self = Self::Failed(ready!(release.as_mut().poll(context)));
        }
        Poll::Ready(if let Self::Failed(error) = mem::replace(self, Self::Done) { Some(error) } else { None })
    }
}

/// A future that yields a value if its step succeeds.
#[must_use = "futures do nothing unless polled"]
pub struct WithValue<'a, R> {
    /// This field comes first, so that a cancelled call drops it before the transaction and the lock.
    value: Option<R>,
    step: Step<'a>,
}

impl<R> Unpin for WithValue<'_, R> {}

impl<R> Future for WithValue<'_, R> {
    type Output = Result<R, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { value, step } = self.get_mut();
        Poll::Ready(match ready!(step.poll(context, &mut || *value = None)) {
            None => Ok(value.take().expect("future polled after completion")),
            Some(error) => Err(error),
        })
    }
}

impl_debug!([R] WithValue<'_, R>);
