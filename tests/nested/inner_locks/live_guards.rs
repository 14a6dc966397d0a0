//! No call of a transaction enters a lock beside a live guard, even if that transaction has the lock too.

use std::{pin::pin, time::Duration};

use futures_util::poll;
use zklock::{
    Error, Guard, Locks,
    sqlx::{PgConnection, PgPool, Postgres},
    zk_lock,
};
use zklock_fixtures::{Outcome, patient, soon, until};

use super::{on_every_store, outer, postgres_url};

const SHORT_WAIT: Duration = Duration::from_millis(20);

#[zk_lock(path = "/stock", locks = locks, wait = wait, transactional)]
async fn joined(
    locks: &Locks,
    wait: Option<Duration>,
    #[tx(join)] _tx: &mut PgConnection,
) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/stock", locks = locks, wait = wait, until_commit = tx)]
async fn until_commit(locks: &Locks, wait: Option<Duration>, tx: &mut PgConnection) -> Result<(), Error> {
    let _ = tx;
    Ok(())
}

/// Checks that both forms of call are refused outside `Guard::run`, and enter inside it.
async fn check_beside(guard: &Guard, locks: &Locks, tx: &mut PgConnection) -> Result<(), Error> {
    for wait in [Duration::ZERO, SHORT_WAIT].map(Some) {
        for refused in [joined(locks, wait, &mut *tx).await, until_commit(locks, wait, tx).await] {
            // A slow store may not answer within such a short wait.
            assert!(matches!(refused, Err(Error::Busy { .. } | Error::Unavailable { .. })), "{refused:?}");
        }
    }

    guard.run(joined(locks, None, &mut *tx)).await??;
    guard.run(until_commit(locks, None, tx)).await?
}

#[tokio::test]
async fn g01_a_guard_that_has_outlived_its_outer_holder_excludes_the_calls_of_the_transaction() -> Outcome {
    on_every_store(async |locks| {
        for is_returned_by_call in [true, false] {
            let called = outer::<Postgres, _>(locks, async |tx| {
                let acquire = || locks.mutex("/stock").acquire();
                let guard = if is_returned_by_call {
                    let lock = locks.mutex("/stock");
                    lock.transaction_on::<Postgres, _, Error>(&mut *tx, async |_| acquire().await).await?
                } else {
                    let first = acquire().await?;
                    first.run(joined(locks, None, &mut *tx)).await??;
                    first.run(acquire()).await??
                };

                Box::pin(check_beside(&guard, locks, tx)).await?;
                drop(guard);
                Ok(joined(locks, None, tx).await?)
            });
            soon("the transaction", called).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn g01_a_guard_excludes_the_calls_of_a_transaction_that_has_taken_its_lock_over() -> Outcome {
    let url = postgres_url().await?;
    let pool = PgPool::connect(&url).await?;
    let locks = &patient(&url).pool(pool.clone()).await?;
    let other_locks = &patient(&url).pool(pool.clone()).await?;

    let mut tx = pool.begin().await?;
    let guard = locks.mutex("/stock").acquire().await?;
    guard.run(until_commit(locks, None, &mut tx)).await??;
    Box::pin(check_beside(&guard, locks, &mut tx)).await?;
    Box::pin(check_beside(&guard, other_locks, &mut tx)).await?;

    {
        let mut call = pin!(until_commit(locks, None, &mut tx));
        until("the call waits", async || {
            assert!(poll!(call.as_mut()).is_pending(), "the lock has two holders");
            !locks.snapshot().waiting.is_empty()
        })
        .await?;
        drop(guard);
        soon("the call after the guard", call).await?;
    }
    joined(locks, Some(Duration::ZERO), &mut tx).await?;
    Ok(tx.commit().await?)
}
