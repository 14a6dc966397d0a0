//! Tasks of one process that lock the same paths in different orders.

use std::{sync::Arc, time::Duration};

use tokio::sync::Barrier;
use zklock::{Error, Guard, Locks, TestClock};
use zklock_fixtures::{Outcome, TryUntilAnswered, World, on_clock, queued, soon};

/// Takes `first`, waits until all tasks hold their first lock, then acquires `second`.
async fn lock_in_order(
    locks: Locks,
    barrier: Arc<Barrier>,
    first: String,
    second: String,
) -> Result<(), Error> {
    let guard = locks.mutex(first.as_str()).timeout(None).acquire().await?;
    barrier.wait().await;
    let result = guard.run(async { locks.mutex(second.as_str()).acquire().await.map(drop) }).await;
    guard.release().await?;
    result?
}

async fn deadlock_of_tasks(world: &World, length: usize) -> Outcome {
    let locks = world.locks().await?;
    for _ in 0..world.rounds(4, 20) {
        let barrier = Arc::new(Barrier::new(length));
        let mut tasks = Vec::new();
        for number in 0..length {
            let (first, second) = (format!("/{number}"), format!("/{}", (number + 1) % length));
            tasks.push(tokio::spawn(lock_in_order(locks.clone(), barrier.clone(), first, second)));
        }
        let mut deadlocks = 0;
        for task in tasks {
            match soon("the end of the deadlock", task).await? {
                Ok(()) => {}
                Err(Error::Deadlock { cycle, path, .. }) => {
                    assert_eq!(cycle.len(), length, "{cycle:?}");
                    assert_eq!(cycle[0], path);
                    deadlocks += 1;
                }
                Err(error) => return Err(error.into()),
            }
        }
        assert_eq!(deadlocks, 1, "one refusal breaks the cycle");
    }
    Ok(())
}

async fn g10_a_deadlock_of_two_tasks_is_detected(world: World) -> Outcome {
    deadlock_of_tasks(&world, 2).await
}

async fn g10_a_deadlock_of_three_tasks_is_detected(world: World) -> Outcome {
    deadlock_of_tasks(&world, 3).await
}

async fn g10_a_try_never_deadlocks(world: World) -> Outcome {
    let locks = world.locks().await?;
    let a = locks.mutex("/a").timeout(None).acquire().await?;
    let b = locks.mutex("/b").timeout(None).acquire().await?;
    let waiting = tokio::spawn({
        let locks = locks.clone();
        async move {
            let under: Result<Guard, Error> = b.run(async { locks.mutex("/a").acquire().await }).await?;
            under.map(drop)
        }
    });
    queued(&locks, "/a", 2).await?;
    // `try_acquire` does not wait, so it cannot complete a deadlock. It just finds the lock taken.
    let tried =
        a.run(async { locks.mutex("/b").try_until_answered().await.map(|guard| guard.is_some()) }).await?;
    assert!(matches!(tried, Ok(false)), "{tried:?}");
    a.release().await?;
    soon("the other one", waiting).await??;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn g10_only_a_wait_that_the_outer_timeout_has_cut_names_that_timeout() -> Outcome {
    let locks = on_clock(&TestClock::new()).await?;
    let _holder = locks.mutex("/b").timeout(None).acquire().await?;

    for (seconds, is_cut) in [(60, true), (1, false)] {
        // One outer path sorts before the inner ones, and the other after them.
        for outer in ["/a", "/z"] {
            for inner in [locks.mutex("/b"), locks.all(["/b", "/c"])] {
                let guard = locks.mutex(outer).timeout(Duration::from_secs(10)).acquire().await?;
                let error = guard.run(inner.wait(Duration::from_secs(seconds)).acquire()).await?.unwrap_err();

                let Error::Busy { waited, .. } = &error else { return Err(error.into()) };
                assert!(!is_cut || (7..=8).contains(&waited.as_secs()), "{error}");
                assert_eq!(error.to_string().contains("`timeout`"), is_cut, "{error}");
                assert_eq!(error.to_string().contains("wait longer"), !is_cut, "{error}");
            }
        }
    }
    Ok(())
}

zklock_fixtures::on_every_store! {
    g10_a_deadlock_of_two_tasks_is_detected
    g10_a_deadlock_of_three_tasks_is_detected
    g10_a_try_never_deadlocks
}
