//! Lets a body register work that runs after its transaction has committed.

use std::fmt::Display;

use sqlx::Connection;

use crate::{
    call::{
        acquire::as_running_call,
        chain::{self, Frame},
        transactional::after_commit::register,
    },
    error::Error,
    transaction::Database,
};

/// Registers `work` to run after the transaction on `connection` has committed. Call this in a
/// `transactional` body, with its `#[tx]` connection.
///
/// The work starts once the outermost transaction is known to have committed, even if the caller
/// has been dropped by then. It does not run if that transaction, or the joined call that
/// registered it, is rolled back. **A crash or an unknown outcome of the COMMIT skips it too,** so
/// write work that must not be lost to an outbox table instead.
///
/// The futures of one transaction run in the background, in the order of their registration, once the
/// call has released its lock. The work of a later call on the same path can therefore overtake them.
/// Each returns `()` or a `Result`, and zklock logs an `Err` or a panic. The call does not wait for
/// them, but [`Locks::shutdown`](crate::Locks::shutdown) does, and they can still take locks meanwhile.
/// [`Locks::close`](crate::Locks::close) does not wait, and logs a warning if any are unfinished.
///
/// **The work runs on the Tokio runtime of the call, and is lost if that runtime ends first,** as a
/// worker of actix-web does.
/// [The guide to servers](../zklock/manual/guides/integrations/index.html#web-servers) shows how to avoid that.
/// zklock logs such a loss as an error with the lock's path, and `shutdown` then returns `false`. The
/// same applies to work that an unknown outcome has skipped.
///
/// ```
/// # use zklock_runtime as zklock;
/// # async fn forget_cached_order(_: i64) -> std::io::Result<()> { Ok(()) }
/// # #[cfg(feature = "postgres")]
/// # async fn body(id: i64, tx: &mut sqlx::PgConnection) -> Result<(), zklock::Error> {
/// zklock::after_commit(tx, forget_cached_order(id)).await?;
/// # Ok(()) }
/// ```
///
/// For a `&mut Transaction`, pass `&mut **tx`. For a `&mut SeaOrmTx`, pass `db.connection().await?`.
/// In a [`TestTransaction`](crate::TestTransaction), the work starts when the outermost call succeeds.
///
/// # Errors
///
/// Returns [`Error::Config`] where zklock would not learn the outcome: outside a transaction, in a
/// transaction that the application began, and in a savepoint from `begin` or from `until_commit` with
/// `once`. zklock cannot see a `SAVEPOINT` statement in plain SQL, so a rollback to one cancels no work.
///
/// # Cancel safety
///
/// If the future is dropped before it completes, the work is not registered.
pub async fn after_commit<DB, C>(
    connection: &mut C,
    work: impl Future<Output: WorkOutput> + Send + 'static,
) -> Result<(), Error>
where
    DB: Database<Connection = C>,
    C: Connection<Database = DB>,
{
    let scope = chain::scoped_locks().map(Frame::scope);
    let work = async move {
        match scope {
            Some(scope) => scope.run(work).await.failure(),
            None => work.await.failure(),
        }
    };
    register::<DB>(connection, Box::pin(as_running_call(work))).await
}

/// The output of a future that [`after_commit`] accepts.
#[diagnostic::on_unimplemented(
    message = "the work of `after_commit` must return `()` or a `Result`, not `{Self}`"
)]
pub trait WorkOutput {
    /// Returns the message to log if the work has failed.
    fn failure(self) -> Option<String>;
}

impl WorkOutput for () {
    fn failure(self) -> Option<String> {
        None
    }
}

impl<T, E: Display> WorkOutput for Result<T, E> {
    fn failure(self) -> Option<String> {
        self.err().map(|error| error.to_string())
    }
}
