//! A long list excludes other holders, and is fenced, although each of its steps is one statement.

use std::time::Duration;

use futures_util::future::try_join_all;
use sqlx::AssertSqlSafe;
use zklock::{Error, Locks};
use zklock_fixtures::{
    DropAt, Outcome, Problem, TryUntilAnswered, patient, poll_times, queued, size, soon, until,
};

use super::{
    create,
    lists::{Open, commit_nothing, list, path},
    payer::{Connection, Form, Payer, record},
};

async fn is_free(locks: &Locks, id: i64) -> Outcome<bool> {
    let Some(guard) = locks.mutex(path(id)).try_until_answered().await? else { return Ok(false) };
    guard.release().await?;
    Ok(true)
}

#[tokio::test(flavor = "multi_thread")]
async fn g01_up_to_250_paths_get_transaction_locks() -> Outcome {
    let (url, _server) = create().await?;
    let payer = Payer::create(&url).await?;
    let other = Payer::open(&url, "other", 2).await?;

    // The second list finds rows for only some of its paths.
    for ids in [100..150, 0..250] {
        let open = Open::with_transaction_locks(list(&payer.locks, ids.clone()), ids.start).await?;
        for id in [ids.start, 125, ids.end - 1] {
            assert!(!is_free(&other.locks, id).await?, "{id}");
        }
        assert!(is_free(&other.locks, ids.end).await?);
        open.commit().await?;
    }

    let written = format!(
        "SELECT count(*) FROM zklock_fence a JOIN zklock_fence b ON a.token = b.token AND a.writer = b.writer \
         WHERE a.path = '{}' AND length(a.writer) = 16",
        path(0)
    );
    assert_eq!(payer.count(&written).await?, 250);

    let open = Open::begin(list(&payer.locks, 0..251), 0).await?;
    assert_eq!(open.form, Form::Queue);
    open.commit().await
}

#[tokio::test(flavor = "multi_thread")]
async fn g01_a_list_waits_for_a_busy_path_in_its_middle() -> Outcome {
    let (url, _server) = create().await?;
    let payer = Payer::create(&url).await?;
    let other = Payer::open(&url, "other", 2).await?;
    Open::with_transaction_locks(list(&payer.locks, 0..100), 0).await?.commit().await?;

    // A plain guard has only a queue entry, and a transaction lock has none.
    let guard = other.locks.mutex(path(50)).acquire().await?;
    waits_for_account_50(&payer, &other.locks, async { Ok(guard.release().await?) }).await?;

    let open = Open::with_transaction_locks(list(&other.locks, [50]), 50).await?;
    waits_for_account_50(&payer, &other.locks, open.commit()).await
}

async fn waits_for_account_50(
    payer: &Payer,
    other: &Locks,
    release: impl Future<Output = Outcome>,
) -> Outcome {
    let waiting = tokio::spawn(commit_nothing(list(&payer.locks, 0..100)));
    until("the paths before the busy one", async || {
        assert!(!waiting.is_finished(), "the list has ignored the holder");
        payer.locks.snapshot().held.iter().any(|held| held.path.as_str() == path(49))
    })
    .await?;
    queued(other, &path(50), 2).await?;
    soon("the later paths", commit_nothing(list(other, 51..100))).await?;
    assert!(!waiting.is_finished());

    release.await?;
    soon("the list", waiting).await??;
    payer.until_none("SELECT count(*) FROM zklock_line").await
}

#[tokio::test(flavor = "multi_thread")]
async fn g10_opposite_lists_lose_no_update_and_never_deadlock() -> Outcome {
    let (url, _server) = create().await?;
    let payer = Payer::create(&url).await?;
    let other = Payer::open(&url, "other", 10).await?;
    let rounds = size(5, 40);

    let callers: [(_, Vec<_>); 4] = [
        (&payer, (0..60).collect()),
        (&other, (0..60).rev().collect()),
        (&payer, (30..130).rev().collect()),
        (&other, vec![40]),
    ];
    let calls = callers.iter().map(async |(payer, ids)| {
        for _ in 0..rounds {
            let body = async |tx: &mut Connection| record(40, tx).await;
            Box::pin(list(&payer.locks, ids.clone()).transaction(body)).await?;
        }
        Outcome::Ok(())
    });
    try_join_all(calls).await?;

    assert_eq!(payer.payments().await?, i64::try_from(rounds * callers.len())?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g02_a_newer_token_in_the_middle_fences_the_whole_list() -> Outcome {
    let (url, _server) = create().await?;
    let payer = Payer::create(&url).await?;
    Open::with_transaction_locks(list(&payer.locks, 0..100), 0).await?.commit().await?;
    let raise = format!("UPDATE zklock_fence SET token = '\u{ffee}' WHERE path = '{}'", path(50));
    sqlx::raw_sql(AssertSqlSafe(raise)).execute(&payer.pool).await?;

    let body = async |tx: &mut Connection| record(0, tx).await;
    let refused = Box::pin(list(&payer.locks, 0..100).transaction(body)).await;
    let Err(Problem::Lock(Error::Fenced { path: fenced, .. })) = refused else { panic!("{refused:?}") };
    assert_eq!(fenced.as_str(), path(50));

    assert_eq!(payer.payments().await?, 0);
    let writers = "SELECT count(DISTINCT writer) FROM zklock_fence WHERE path LIKE '/accounts/%'";
    assert_eq!(payer.count(writers).await?, 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g05_a_list_that_is_dropped_at_any_step_frees_all_paths() -> Outcome {
    let (url, _server) = create().await?;
    let payer = Payer::create(&url).await?;
    let other = Payer::open(&url, "other", 2).await?;

    for polls in 1.. {
        let body = async |tx: &mut Connection| record(0, tx).await;
        let call = Box::pin(list(&payer.locks, 0..40).transaction(body));
        let result = poll_times(polls, DropAt::Once, call).await;

        soon("the paths of the dropped list", commit_nothing(list(&other.locks, 0..40))).await?;
        if let Some(result) = result {
            result?;
            break;
        }
    }

    assert!(payer.payments().await? >= 1);
    payer.until_none("SELECT count(*) FROM zklock_line").await
}

/// A list with known rows does not check them before BEGIN, so its UPDATE must not outlast the `wait`.
#[tokio::test(flavor = "multi_thread")]
async fn g13_a_locked_fence_row_in_the_middle_gives_busy() -> Outcome {
    let (url, _server) = create().await?;
    let payer = Payer::create(&url).await?;
    let locks = patient("memory:").pool(payer.pool.clone()).await?;

    // The last path of the longer list has a message of its own.
    for (count, locked) in [(100, 50), (252, 251)] {
        commit_nothing(list(&locks, 0..count)).await?;
        let mut earlier = payer.pool.begin().await?;
        let write = format!("UPDATE zklock_fence SET writer = attempt WHERE path = '{}'", path(locked));
        sqlx::raw_sql(AssertSqlSafe(write)).execute(&mut *earlier).await?;

        let call = commit_nothing(list(&locks, 0..count).wait(Duration::from_millis(300)));
        let refused = soon("the end of the wait", call).await;
        assert!(matches!(refused, Err(Problem::Lock(Error::Busy { .. }))), "{refused:?}");

        earlier.rollback().await?;
        commit_nothing(list(&locks, 0..count)).await?;
    }
    Ok(())
}
