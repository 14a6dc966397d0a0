//! Tests of locking several paths at once with `Locks::all`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use tokio::task::{JoinSet, yield_now};
use zklock::{Error, Locks};
use zklock_fixtures::{
    DropAt, Outcome, Random, SOON, TryUntilAnswered, World, hold_many, poll_times, queued, soon, until,
};

pub(crate) async fn a_list_holds_each_path_once_in_sorted_order(world: World) -> Outcome {
    let (locks, others) = (world.locks().await?, world.locks().await?);
    for fair in [true, false] {
        let (one, other) = if fair { ("/one", "/other") } else { ("/quick", "/quicker") };
        let guard =
            locks.all([other, one, other]).fair(fair).timeout(Duration::MAX).wait(SOON).acquire().await?;
        let paths: Vec<_> = guard.tokens().map(|(path, _)| path.as_str()).collect();
        assert_eq!(paths, [one, other], "the paths must be sorted and distinct");
        assert_eq!(guard.path().as_str(), one);
        for (path, token) in guard.tokens() {
            assert!(others.mutex(path).fair(fair).try_until_answered().await?.is_none(), "{path} is held");
            assert!(locks.snapshot().held.iter().any(|held| held.path == *path && held.token == token));
        }
        assert_eq!(locks.snapshot().held.len(), 2);
        guard.release().await?;
        for path in [one, other] {
            soon("a released path", others.mutex(path).fair(fair).acquire()).await?.release().await?;
        }
    }
    Ok(())
}

pub(crate) async fn a_list_acquires_all_paths_or_none(world: World) -> Outcome {
    let (locks, others) = (world.locks().await?, world.locks().await?);
    let held = others.mutex("/b").timeout(None).acquire().await?;
    for wait in [Duration::ZERO, Duration::from_millis(50)] {
        soon("a refusal of the held path", refuse_second_path(&locks, wait)).await;
        queued(&others, "/a", 0).await?;
        queued(&others, "/b", 1).await?;
    }
    held.release().await?;
    assert!(locks.all(["/a", "/b", "/c"]).try_until_answered().await?.is_some());
    Ok(())
}

/// Requests three paths, until a call gets as far as `/b` and finds it busy.
async fn refuse_second_path(locks: &Locks, mut wait: Duration) {
    let mut follows_timeout = false;
    loop {
        match locks.all(["/a", "/b", "/c"]).wait(wait).acquire().await {
            Err(Error::Busy { path, waited, .. }) if waited >= wait => match path.as_str() {
                "/b" => return,
                // A wait that is shorter than a round trip ends before the free path is granted.
                "/a" if !wait.is_zero() => wait *= 2,
                // The try that timed out may still have had its entry in the queue.
                "/a" if follows_timeout => follows_timeout = false,
                _ => panic!("{path} is free, but was reported as busy"),
            },
            Err(Error::Unavailable { .. }) => follows_timeout = true,
            other => panic!("{other:?} with a wait of {wait:?}"),
        }
    }
}

pub(crate) async fn g06_the_limit_of_a_list_runs_from_the_last_grant(world: World) -> Outcome {
    let (locks, others) = (world.locks().await?, world.locks().await?);
    let limit = Duration::from_secs(1);
    let held = others.mutex("/b").timeout(None).acquire().await?;
    let waits = tokio::spawn(locks.all(["/a", "/b"]).timeout(limit).wait(None).acquire());
    queued(&others, "/b", 2).await?;
    // Make the call hold `/a` and wait for `/b` for longer than its hold limit.
    tokio::time::sleep(limit + Duration::from_millis(200)).await;
    held.release().await?;
    let guard = soon("the second path", waits).await??;
    assert!(guard.remaining().is_some_and(|remaining| remaining <= limit));
    match soon("the end of the limit", guard.run(std::future::pending::<()>())).await {
        Err(Error::Overrun { held, .. }) => assert!(held >= limit, "stopped after {held:?}"),
        other => panic!("{other:?}"),
    }
    drop(guard);
    for path in ["/a", "/b"] {
        soon("a path of the expired list", others.mutex(path).acquire()).await?.release().await?;
    }
    Ok(())
}

pub(crate) async fn g10_overlapping_lists_never_deadlock(world: World) -> Outcome {
    let pair = |task, round| vec![(task + round) % 4, (task * 3 + 1) % 4];
    lock_side_by_side(&world, 12, world.rounds(4, 8), pair).await
}

/// Each list starts with ten paths of its own, so the lists meet in the middle of their groups.
pub(crate) async fn g10_overlapping_long_lists_never_deadlock(world: World) -> Outcome {
    let list = |task: usize, round: usize| {
        let shared = (60 + task..90).step_by(2 + (task + round) % 3);
        (task * 10..task * 10 + 10).chain(shared).collect()
    };
    lock_side_by_side(&world, 6, world.rounds(3, 12), list).await
}

/// Lets tasks on two handles lock the paths `list(task, round)`, and fails if a path has two holders.
async fn lock_side_by_side(
    world: &World,
    task_count: usize,
    rounds: usize,
    list: fn(usize, usize) -> Vec<usize>,
) -> Outcome {
    let occupied = Arc::new([const { AtomicBool::new(false) }; 100]);
    let handles = [world.locks().await?, world.locks().await?];
    let mut tasks = JoinSet::new();
    for (task, locks) in handles.iter().cycle().take(task_count).enumerate() {
        let (locks, occupied) = (locks.clone(), occupied.clone());
        tasks.spawn(async move {
            for round in 0..rounds {
                let mut all = list(task, round);
                let lock = locks.all(all.iter().map(|path| format!("/{path:02}")));
                let guard = soon("all paths", lock.timeout(None).wait(None).acquire()).await?;

                all.dedup();
                assert!(all.iter().all(|&path| !occupied[path].swap(true, SeqCst)), "two holders at a time");
                yield_now().await;
                assert!(guard.is_held());
                for &path in &all {
                    occupied[path].store(false, SeqCst);
                }
                guard.release().await?;
            }
            Outcome::Ok(())
        });
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(())
}

/// The list tries `/60` in one group with the paths around it.
pub(crate) async fn g10_a_waiting_list_holds_no_later_path(world: World) -> Outcome {
    let (locks, others) = (world.locks().await?, world.locks().await?);
    let paths: Vec<_> = (50..70).map(|number| format!("/{number}")).collect();
    let held = others.mutex("/60").timeout(None).acquire().await?;
    let list = tokio::spawn(locks.all(&paths).timeout(None).wait(None).acquire());

    let holds_earlier_paths = async || locks.snapshot().held.iter().any(|held| held.path.as_str() == "/59");
    until("the paths before the busy one", holds_earlier_paths).await?;
    let later = soon("the later paths", others.all(&paths[11..]).timeout(None).acquire()).await?;
    assert!(others.mutex("/59").try_until_answered().await?.is_none());

    held.release().await?;
    later.release().await?;
    let guard = soon("the list", list).await??;
    assert!(guard.tokens().map(|(path, _)| path.as_str()).eq(&paths));
    Ok(guard.release().await?)
}

/// One caller locks the paths one by one in the opposite order, while another locks them with
/// `all`.
pub(crate) async fn g10_a_deadlock_between_a_list_and_single_locks_is_detected(world: World) -> Outcome {
    let locks = world.locks().await?;
    let b = locks.mutex("/b").timeout(None).acquire().await?;
    let both = tokio::spawn(locks.all(["/a", "/b"]).timeout(None).wait(None).acquire());
    queued(&locks, "/b", 2).await?;
    let against = soon("an answer", b.run(locks.mutex("/a").wait(None).acquire())).await?;
    assert!(matches!(against, Err(Error::Deadlock { .. })), "{against:?}");
    b.release().await?;
    soon("the grant of the list", both).await??.release().await?;

    // This time the last wait of `all` completes the cycle, so `all` gets the error.
    let b = locks.mutex("/b").timeout(None).acquire().await?;
    let c = locks.mutex("/c").timeout(None).acquire().await?;
    let both = tokio::spawn(locks.all(["/a", "/b", "/c"]).timeout(None).wait(None).acquire());
    queued(&locks, "/b", 2).await?;
    let waits = c.run(locks.mutex("/a").wait(None).acquire());
    let refused = async {
        queued(&locks, "/a", 2).await?;
        b.release().await?;
        Outcome::Ok(soon("an answer", both).await?)
    };
    let (got, refused) = tokio::join!(waits, refused);
    assert!(matches!(refused?, Err(Error::Deadlock { .. })));
    got??.release().await?;
    c.release().await?;
    Ok(())
}

/// A long list tells the deadlock detector about its locks only after it has waited for a moment.
pub(crate) async fn g10_a_deadlock_with_a_long_list_is_detected(world: World) -> Outcome {
    let locks = world.locks().await?;
    let holder = locks.mutex("/99").acquire().await?;
    let list = tokio::spawn(locks.all((50..100).map(|number| format!("/{number}"))).acquire());
    queued(&locks, "/99", 2).await?;

    // The call that registers its wait last gets the error.
    let against = soon("an answer", holder.run(locks.mutex("/50").acquire())).await?.map(drop);
    holder.release().await?;
    let list = soon("the end of the list", list).await?.map(drop);
    assert!(matches!(
        (&against, &list),
        (Err(Error::Deadlock { .. }), Ok(())) | (Ok(()), Err(Error::Deadlock { .. }))
    ));
    Ok(())
}

pub(crate) async fn g10_the_paths_of_a_list_can_be_reentered(world: World) -> Outcome {
    let locks = world.locks().await?;
    let outer = locks.all(["/a", "/b"]).timeout(None).acquire().await?;
    let body = async {
        for path in ["/a", "/b"] {
            let inner = locks.mutex(path).acquire().await?;
            assert!(outer.tokens().any(|(_, token)| token == inner.fencing_token()));
            inner.release().await?;
        }
        // Lock one path that is already held and one that is not.
        let more = locks.all(["/b", "/c"]).acquire().await?;
        queued(&locks, "/c", 1).await?;
        let again = more.run(async { locks.all(["/a", "/b", "/c"]).acquire().await }).await??;
        assert!(again.is_held());
        again.release().await?;
        more.release().await?;
        queued(&locks, "/c", 0).await?;
        queued(&locks, "/b", 1).await
    };
    soon("the reentrant calls", outer.run(body)).await??;
    assert!(outer.is_held());
    outer.release().await?;
    queued(&locks, "/a", 0).await?;
    queued(&locks, "/b", 0).await
}

pub(crate) async fn a_list_may_contain_a_path_and_its_child(world: World) -> Outcome {
    let locks = world.locks().await?;
    let guard = soon("both", locks.all(["/a/b", "/a"]).acquire()).await?;
    assert!(guard.is_held());
    guard.release().await?;
    Ok(())
}

pub(crate) async fn a_list_may_contain_hundreds_of_paths(world: World) -> Outcome {
    let (locks, others) = (world.locks().await?, world.locks().await?);
    let paths: Vec<_> = (0..world.rounds(200, 300)).map(|id| format!("/{id}")).collect();
    let guard = locks.all(&paths).timeout(None).wait(None).acquire().await?;
    assert_eq!(guard.tokens().count(), paths.len());
    assert!(others.mutex("/150").try_until_answered().await?.is_none());
    guard.release().await?;
    hold_many(&others, paths.len()).await.map(drop)
}

pub(crate) async fn extending_a_list_extends_all_of_its_paths(world: World) -> Outcome {
    let locks = world.locks().await?;
    let guard = locks.all(["/a", "/b"]).timeout(SOON).acquire().await?;
    guard.extend(Duration::from_hours(1))?;
    let far = |remaining: Option<Duration>| remaining.is_some_and(|left| left > Duration::from_mins(30));
    assert!(far(guard.remaining()));
    assert!(locks.snapshot().held.iter().all(|held| far(held.remaining)));
    guard.extend(Duration::from_millis(50))?;
    assert_eq!(soon("the end", guard.lost()).await, zklock::LostReason::Overrun);
    Ok(())
}

pub(crate) async fn g08_a_list_dropped_at_any_poll_leaves_nothing(world: World) -> Outcome {
    let (locks, others) = (world.locks().await?, world.locks().await?);
    let mut random = Random::new();
    for drop_at in [DropAt::Once, DropAt::Wake] {
        for polls in 0..12 {
            let held = if random.below(2) == 0 { Some(others.mutex("/b").acquire().await?) } else { None };
            let wait = Duration::from_millis(random.below(30));
            let call = locks.all(["/a", "/b", "/c"]).wait(wait).acquire();
            if let Some(Ok(guard)) = poll_times(polls, drop_at, call).await {
                guard.release().await?;
            }
            drop(held);
            wait_until_free(&others).await?;
        }
    }
    until("an empty snapshot", async || locks.snapshot().held.is_empty()).await
}

async fn wait_until_free(locks: &Locks) -> Outcome {
    let lock_once = async |path: &str| soon(path, locks.mutex(path).acquire()).await?.release().await;
    tokio::try_join!(Box::pin(lock_once("/a")), Box::pin(lock_once("/b")), Box::pin(lock_once("/c")))?;
    Ok(())
}

pub(crate) async fn closing_ends_holders_and_waiters_of_lists(world: World) -> Outcome {
    let (locks, others) = (world.locks().await?, world.locks().await?);
    let guard = locks.all(["/a", "/b"]).timeout(None).acquire().await?;
    let held = others.mutex("/d").timeout(None).acquire().await?;
    let waits = tokio::spawn(locks.all(["/c", "/d"]).wait(None).acquire());
    queued(&others, "/d", 2).await?;
    let body = guard.run(std::future::pending::<()>());
    let (ended, ()) =
        soon("the end", async { tokio::join!(async { body.await.map(drop) }, locks.close()) }).await;
    assert!(matches!(ended, Err(Error::Lost { .. })), "{ended:?}");
    assert!(matches!(waits.await?, Err(Error::Closed { .. })));
    drop(held);
    if world.is_shared_by_processes() { wait_until_free(&others).await } else { Ok(()) }
}
