//! Turns a panic in a future into an error, so that a long-lived task can go on.

use std::{any::Any, panic::AssertUnwindSafe};

use futures_util::FutureExt as _;

/// Runs `future`. If it panics, this function drops it and returns a message that starts with `subject`.
pub(crate) fn catch_panic<T>(
    subject: &str,
    future: impl Future<Output = T>,
) -> impl Future<Output = Result<T, String>> {
    catch_panic_with(future, move |message| match message {
        Some(message) => format!("{subject} panicked: {message}"),
        None => format!("{subject} panicked"),
    })
}

/// Does the same as [`catch_panic`], but `describe` builds the error from the panic's message, if it has one.
pub(crate) async fn catch_panic_with<T>(
    future: impl Future<Output = T>,
    describe: impl Fn(Option<&str>) -> String,
) -> Result<T, String> {
    AssertUnwindSafe(future).catch_unwind().await.map_err(|payload| describe(message_of(&*payload)))
}

fn message_of(payload: &(dyn Any + Send)) -> Option<&str> {
    let literal = payload.downcast_ref::<&str>().copied();
    literal.or_else(|| payload.downcast_ref().map(String::as_str))
}
