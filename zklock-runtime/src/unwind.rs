//! Turns a panic in a future into an error, so that a long-lived task can go on.

use std::{
    any::Any,
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    task::Poll,
};

/// Runs `future`. If it panics, this function drops it and returns a message that starts with `subject`.
pub(crate) async fn catch_panic<T>(subject: &str, future: impl Future<Output = T>) -> Result<T, String> {
    let mut future = pin!(future);
    poll_fn(|context| match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context))) {
        Ok(poll) => poll.map(Ok),
        Err(payload) => Poll::Ready(Err(describe(subject, &*payload))),
    })
    .await
}

fn describe(subject: &str, payload: &(dyn Any + Send)) -> String {
    let literal = payload.downcast_ref::<&str>().copied();
    match literal.or_else(|| payload.downcast_ref().map(String::as_str)) {
        Some(message) => format!("{subject} panicked: {message}"),
        None => format!("{subject} panicked"),
    }
}
