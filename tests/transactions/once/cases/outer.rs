//! The transaction that the joined calls of these tests run in.

use zklock::Locks;
use zklock_fixtures::Problem;

use super::Connection;

/// Runs `body` in a transaction that has no lock of its own, and accepts inner locks on every database.
#[zklock::transactional(locks = locks, isolation = "read committed")]
pub(super) async fn in_transaction<T>(
    locks: &Locks,
    body: impl AsyncFnOnce(&mut Connection) -> Result<T, Problem>,
    #[tx] tx: &mut Connection,
) -> Result<T, Problem> {
    Box::pin(body(tx)).await
}

/// Does the same, but rolls the transaction back after `body` has succeeded.
pub(super) async fn rolled_back<T>(
    locks: &Locks,
    body: impl AsyncFnOnce(&mut Connection) -> Result<T, Problem>,
) -> Result<T, Problem> {
    let mut value = None;
    let declined = in_transaction(locks, async |tx| {
        value = Some(body(tx).await?);
        Err::<(), _>(Problem::Own("declined"))
    });
    let error = Box::pin(declined).await.expect_err("the body has failed");
    value.ok_or(error)
}
