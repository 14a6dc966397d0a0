//! Makes the next statement on a connection fail.

use std::{future::poll_fn, task::Poll};

use sqlx::Connection;

use crate::boxed::BoxFuture;

/// Starts a statement that fails through `send`, and leaves its reply unread. sqlx reads pending replies before it sends
/// anything, so it returns that error in place of the next statement's result, even if that is COMMIT.
///
/// In sqlx-postgres and sqlx-mysql 0.9.1, `run` starts with `wait_until_ready`, which returns that error.
/// `g12_a_later_call_does_not_hide_an_interrupted_cleanup_from_commit` in `tests/faults/interrupted/cases/postgres.rs`
/// tests this on PostgreSQL.
///
/// An error that was already pending is returned instead.
pub(super) async fn leave_unread<C: Connection>(
    connection: &mut C,
    send: impl Fn(&mut C) -> BoxFuture<'_, sqlx::Result<()>>,
) -> sqlx::Result<()> {
    loop {
        // With no reply pending, the first poll of a statement sends it.
        connection.flush().await?;
        let mut reply = send(connection);

        match poll_fn(|context| Poll::Ready(reply.as_mut().poll(context))).await {
            // The server was so fast that the same poll has read the error.
            Poll::Ready(Err(sqlx::Error::Database(_))) => {}
            Poll::Ready(reply) => return reply,
            Poll::Pending => return Ok(()),
        }
    }
}
