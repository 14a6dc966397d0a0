//! Tests of locking several paths at once with `Locks::all`.

use std::time::Duration;

use zklock::{Error, Locks};
use zklock_fixtures::{Outcome, SOON, TryUntilAnswered, World, hold_many, queued, soon, until};

zklock_fixtures::on_every_store! {
    a_list_holds_each_path_once_in_sorted_order
    a_list_acquires_all_paths_or_none
    g06_the_limit_of_a_list_runs_from_the_last_grant
    g10_a_waiting_list_holds_no_later_path
    g10_the_paths_of_a_list_can_be_reentered
    a_list_may_contain_a_path_and_its_child
    a_list_may_contain_hundreds_of_paths
    extending_a_list_extends_all_of_its_paths
}

async fn a_list_holds_each_path_once_in_sorted_order(world: World) -> Outcome {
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

async fn a_list_acquires_all_paths_or_none(world: World) -> Outcome {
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

async fn g06_the_limit_of_a_list_runs_from_the_last_grant(world: World) -> Outcome {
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

/// The list tries `/60` in one group with the paths around it.
async fn g10_a_waiting_list_holds_no_later_path(world: World) -> Outcome {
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

async fn g10_the_paths_of_a_list_can_be_reentered(world: World) -> Outcome {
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

async fn a_list_may_contain_a_path_and_its_child(world: World) -> Outcome {
    let locks = world.locks().await?;
    let guard = soon("both", locks.all(["/a/b", "/a"]).acquire()).await?;
    assert!(guard.is_held());
    guard.release().await?;
    Ok(())
}

async fn a_list_may_contain_hundreds_of_paths(world: World) -> Outcome {
    let (locks, others) = (world.locks().await?, world.locks().await?);
    let paths: Vec<_> = (0..world.rounds(200, 300)).map(|id| format!("/{id}")).collect();
    let guard = locks.all(&paths).timeout(None).wait(None).acquire().await?;
    assert_eq!(guard.tokens().count(), paths.len());
    assert!(others.mutex("/150").try_until_answered().await?.is_none());
    guard.release().await?;
    hold_many(&others, paths.len()).await.map(drop)
}

async fn extending_a_list_extends_all_of_its_paths(world: World) -> Outcome {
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
