//! Concurrent calls of one transaction take turns under a kept lock.

use std::{cell::Cell, time::Duration};

use futures_util::future::try_join_all;
use tokio::{sync::Barrier, task::yield_now};
use zklock::{Error, Locks, sqlx::Postgres, zk_lock};
use zklock_fixtures::{Outcome, Problem, soon};

use super::{Called, joined, kept, on_every_store, outer};

#[zk_lock(path = "/permits", permits = 2, locks = locks)]
async fn with_permit(locks: &Locks, work: impl Future<Output = Called>) -> Called {
    work.await
}

/// Counts itself in `inside` for a while, and fails if more than `most` calls are counted.
async fn visit(inside: &Cell<u32>, most: u32) -> Called {
    assert!(inside.replace(inside.get() + 1) < most, "too many holders");
    for _ in 0..3 {
        yield_now().await;
    }
    inside.set(inside.get() - 1);
    Ok(())
}

#[tokio::test]
async fn g01_concurrent_calls_take_turns() -> Outcome {
    on_every_store(async |locks| {
        let inside = [Cell::new(0), Cell::new(0)];
        let called = outer::<Postgres, _>(locks, async |_| {
            // In the second round, the transaction already keeps the locks.
            for _ in 0..2 {
                try_join_all((0..40).map(|n| kept(locks, ["a", "b"][n % 2], visit(&inside[n % 2], 1))))
                    .await?;
                try_join_all((0..6).map(|_| with_permit(locks, visit(&inside[0], 2)))).await?;
            }
            Ok(())
        });
        soon("all turns", called).await?;
        Ok(soon("the released locks", locks.all(["/a", "/b", "/permits"]).acquire()).await.map(drop)?)
    })
    .await
}

#[tokio::test]
async fn g10_the_wait_for_a_turn_is_limited_and_checked_for_deadlocks() -> Outcome {
    on_every_store(async |locks| {
        let called = outer::<Postgres, _>(locks, async |tx| {
            joined(locks, tx).await?;
            let turn = locks.mutex("/inner").acquire().await?;
            for wait in [0, 20].map(Duration::from_millis) {
                let refused = locks.mutex("/inner").wait(wait).acquire().await;
                // A slow store may not answer within such a short wait.
                assert!(
                    matches!(refused, Err(Error::Busy { .. } | Error::Unavailable { .. })),
                    "{refused:?}"
                );
                if let Err(busy @ Error::Busy { .. }) = refused {
                    assert!(busy.to_string().contains("`Guard::run`"), "{busy}");
                }
            }
            drop(turn);
            let both_hold = &Barrier::new(2);
            let cross = |first, second| {
                kept(locks, first, async move {
                    both_hold.wait().await;
                    kept(locks, second, async { Ok(()) }).await
                })
            };
            Ok(tokio::join!(cross("a", "b"), cross("b", "a")))
        });
        match soon("both calls", called).await? {
            (Ok(()), Err(Problem::Lock(Error::Deadlock { .. })))
            | (Err(Problem::Lock(Error::Deadlock { .. })), Ok(())) => Ok(()),
            results => panic!("{results:?}"),
        }
    })
    .await
}

#[zk_lock(path = "/customers/{id}", locks = locks, ignore_transactions)]
async fn ship(locks: &Locks, id: u32, inside: &Cell<u32>) -> Called {
    kept(locks, "shipping", visit(inside, 1)).await
}

#[tokio::test]
async fn g10_waiting_for_a_call_that_waits_for_its_turn_is_no_deadlock() -> Outcome {
    on_every_store(async |locks| {
        let inside = &Cell::new(0);
        let called = outer::<Postgres, _>(locks, async |_| {
            ship(locks, 0, inside).await?;
            try_join_all([1, 2, 1, 2].map(|id| ship(locks, id, inside))).await
        });
        Ok(soon("all calls", called).await.map(drop)?)
    })
    .await
}
