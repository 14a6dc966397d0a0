//! A transaction that takes no lock of its own: `#[zklock::transactional]` and `Locks::transaction`.

use std::{pin::pin, sync::atomic::Ordering::Relaxed, time::Duration};

use futures_util::{FutureExt as _, future::try_join_all};
use tokio::{sync::oneshot, task::JoinHandle};
use zklock::{
    Error, Locks, LocksBuilder, TestClock, after_commit,
    sqlx::{self, Pool},
    transactional, zk_lock,
};
use zklock_fixtures::{
    Outcome, PATIENCE, Pause, Paused, Problem, TryUntilAnswered as _, log, patient, pause, queued,
    shop::{ORDERS, Then, insert, write_and},
    soon,
};

use super::{Connection, Database, Shop, empty_database};

const HOUR: Duration = Duration::from_hours(1);

#[transactional(locks = locks)]
pub(super) async fn write(
    locks: &Locks,
    id: i64,
    then: Then,
    #[tx] tx: &mut Connection,
) -> Result<(), Problem> {
    write_and(tx, id, then).await
}

#[tokio::test]
async fn g12_a_body_that_succeeds_is_committed_and_one_that_fails_is_rolled_back() -> Outcome {
    let shop = open(in_database).await?;
    let closure =
        |id, then| shop.locks.transaction(async move |tx: &mut Connection| write_and(tx, id, then).await);

    log::checked(write(&shop.locks, 1, Then::Return)).await?;
    log::checked(closure(2, Then::Return)).await?;
    for failed in [write(&shop.locks, 3, Then::Fail).await, closure(4, Then::Fail).await] {
        assert!(matches!(failed, Err(Problem::Own(_))), "{failed:?}");
    }
    assert_eq!(orders(&shop).await?, [1, 2]);
    Ok(())
}

#[tokio::test]
async fn g06_the_default_timeout_applies_unless_one_is_written() -> Outcome {
    #[transactional(locks = locks, timeout = "3h")]
    async fn write_slowly(
        locks: &Locks,
        id: i64,
        then: Then,
        #[tx] tx: &mut Connection,
    ) -> Result<(), Problem> {
        write_and(tx, id, then).await
    }

    let clock = TestClock::new();
    let shop = open(|pool| patient("memory:").default_timeout(HOUR).test_clock(&clock).pool(pool)).await?;

    for (id, is_written, hours, overruns) in [(1, false, 1, true), (2, true, 2, false), (3, true, 3, true)] {
        let (at, mut paused) = pause();
        let locks = shop.locks.clone();
        let call = tokio::spawn(async move {
            let then = Then::Pause(at);
            if is_written { write_slowly(&locks, id, then).await } else { write(&locks, id, then).await }
        });
        paused.reached().await?;
        clock.advance(hours * HOUR);

        if overruns {
            assert_fails(soon("the overrun", call).await?, "overrun");
        } else {
            paused.go_on();
            soon("the commit", call).await??;
        }
    }
    assert_eq!(orders(&shop).await?, [2]);
    Ok(())
}

#[tokio::test]
async fn g04_inner_locks_and_guards_last_until_the_transaction_ends() -> Outcome {
    #[zk_lock(path = "/plain", locks = locks)]
    async fn plain(locks: &Locks) -> Result<(), Problem> {
        Ok(())
    }

    #[zk_lock(path = "/joined", locks = locks, transactional)]
    async fn joined(locks: &Locks, then: Then, #[tx(join)] tx: &mut Connection) -> Result<(), Problem> {
        then.end(tx).await
    }

    #[transactional(locks = locks, isolation = "read committed")]
    async fn checkout(
        locks: &Locks,
        at: Pause,
        then: Then,
        #[tx] tx: &mut Connection,
    ) -> Result<(), Problem> {
        locks.mutex("/guard").acquire().await?.release().await?;
        plain(locks).await?;
        locks.mutex("/given").until_commit(tx).await?;
        joined(locks, Then::Fail, &mut *tx).await.unwrap_err();
        at.here().await;
        then.end(tx).await
    }

    const PATHS: [&str; 4] = ["/guard", "/plain", "/given", "/joined"];
    let shop = open(in_database).await?;
    let other = Locks::builder(&shop.url).connect_timeout(PATIENCE).await?;

    for (then, commits) in [(Then::Return, true), (Then::Fail, false)] {
        let (at, mut paused) = pause();
        let locks = shop.locks.clone();
        let call = tokio::spawn(async move { log::checked(checkout(&locks, at, then)).await });
        paused.reached().await?;
        for path in PATHS {
            assert!(other.mutex(path).try_until_answered().await?.is_none(), "{path}");
        }

        paused.go_on();
        assert_eq!(soon("the end", call).await?.is_ok(), commits);
        for path in PATHS {
            queued(&other, path, 0).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn g12_a_function_begins_a_transaction_or_joins_one_but_does_not_nest_a_second() -> Outcome {
    #[transactional(locks = locks)]
    async fn either(
        locks: &Locks,
        id: i64,
        then: Then,
        #[tx(join)] tx: &mut Connection,
    ) -> Result<(), Problem> {
        write_and(tx, id, then).await
    }

    let shop = open(in_database).await?;
    let locks = &shop.locks;
    either(locks, 1, Then::Return, &shop.pool).await?;

    for (id, then, commits) in [(10, Then::Return, true), (20, Then::Fail, false)] {
        let outer = locks.transaction(async |tx: &mut Connection| {
            either(locks, id, Then::Return, &mut *tx).await?;
            either(locks, id + 1, Then::Fail, &mut *tx).await.unwrap_err();
            assert_fails(either(locks, id + 2, Then::Return, &shop.pool).await, "nested transaction");
            then.end(tx).await
        });
        assert_eq!(log::checked(outer).await.is_ok(), commits);
    }
    assert_eq!(orders(&shop).await?, [1, 10]);
    Ok(())
}

#[tokio::test]
async fn retry_repeats_the_transaction_after_an_inner_lock_was_busy() -> Outcome {
    #[transactional(locks = shop.locks, isolation = "read committed", retry = 1)]
    async fn reserve(shop: &Shop, #[tx] tx: &mut Connection) -> Outcome {
        let run = shop.runs.fetch_add(1, Relaxed);
        insert(tx, run.into()).await?;
        let path = if run == 0 { "/taken" } else { "/free" };
        shop.locks.mutex(path).wait(Duration::ZERO).until_commit(tx).await?;
        Ok(())
    }

    let shop = open(|pool| patient("memory:").pool(pool)).await?;
    let _holder = shop.locks.mutex("/taken").acquire().await?;
    log::checked(reserve(&shop)).await?;
    assert_eq!(orders(&shop).await?, [1]);
    Ok(())
}

#[tokio::test]
async fn g14_a_key_commits_once_although_its_repeats_arrive_together() -> Outcome {
    #[transactional(locks = shop.locks, once(name = "order", key = "{key}", same = "{item}"))]
    async fn order(shop: &Shop, key: u32, item: u32, #[tx] tx: &mut Connection) -> Result<u32, Problem> {
        let run = shop.runs.fetch_add(1, Relaxed);
        insert(tx, run.into()).await?;
        Ok(run)
    }

    let shop = open(in_database).await?;
    // The calls with the first key also create the table.
    for key in 0..2 {
        let results = try_join_all((0..5).map(|_| log::checked(order(&shop, key, 7)))).await?;
        assert_eq!(results, [key; 5]);
    }
    assert_eq!(order(&shop, 0, 7).await?, 0);
    assert_fails(order(&shop, 0, 8).await.map(drop), "key reused");
    assert_eq!(orders(&shop).await?, [0, 1]);
    Ok(())
}

#[tokio::test]
async fn work_runs_only_after_a_commit() -> Outcome {
    let shop = open(in_database).await?;
    for (then, commits) in [(Then::Return, true), (Then::Fail, false)] {
        let (report, has_run) = oneshot::channel();
        let call = shop.locks.transaction(async |tx: &mut Connection| {
            after_commit(tx, async { report.send(()).expect("the test waits") }).await?;
            then.end(tx).await
        });
        assert_eq!(log::checked(call).await.is_ok(), commits);
        assert_eq!(soon("the work or its drop", has_run).await.is_ok(), commits);
    }
    Ok(())
}

#[tokio::test]
async fn max_calls_counts_a_transaction() -> Outcome {
    let shop = open(|pool| in_database(pool).max_calls(1)).await?;
    let (call, mut paused) = begin(&shop, 1).await?;
    assert_fails(write(&shop.locks, 2, Then::Return).await, "overloaded");

    paused.go_on();
    soon("the commit", call).await??;
    write(&shop.locks, 3, Then::Return).await?;
    assert_eq!(orders(&shop).await?, [1, 3]);
    Ok(())
}

/// One path may have only half of `max_calls`, but these calls share no path.
#[tokio::test]
async fn transactions_do_not_wait_for_each_other() -> Outcome {
    // SQLite itself has only one writer.
    if <Database as sqlx::Database>::NAME == "SQLite" {
        return Ok(());
    }

    let shop = open(|pool| in_database(pool).max_calls(4)).await?;
    let mut calls = Vec::new();
    for id in 0..4 {
        calls.push(begin(&shop, id).await?);
    }
    for (call, mut paused) in calls.into_iter().rev() {
        paused.go_on();
        soon("a commit", call).await??;
    }
    assert_eq!(orders(&shop).await?, [0, 1, 2, 3]);
    Ok(())
}

#[tokio::test]
async fn shutdown_waits_for_an_open_transaction_and_refuses_new_ones() -> Outcome {
    let shop = open(in_database).await?;
    let (call, mut paused) = begin(&shop, 1).await?;

    let mut shutdown = pin!(shop.locks.shutdown(PATIENCE));
    assert!(shutdown.as_mut().now_or_never().is_none());
    assert_fails(write(&shop.locks, 2, Then::Return).await, "closed");
    assert!(shutdown.as_mut().now_or_never().is_none() && !shop.locks.is_closed());

    paused.go_on();
    assert!(shutdown.await);
    call.await??;
    assert_eq!(orders(&shop).await?, [1]);
    Ok(())
}

#[tokio::test]
async fn g05_close_rolls_an_open_transaction_back() -> Outcome {
    let shop = open(in_database).await?;
    let (call, _paused) = begin(&shop, 1).await?;

    soon("closing", shop.locks.close()).await;
    assert_fails(soon("the call's end", call).await?, "lost");
    assert_eq!(orders(&shop).await?, [0; 0]);
    Ok(())
}

/// Opens a shop on a new database.
async fn open(builder: impl FnOnce(Pool<Database>) -> LocksBuilder) -> Outcome<Shop> {
    let (url, owner) = empty_database().await?;
    let pool = Pool::<Database>::connect(&url).await?;
    sqlx::raw_sql(ORDERS).execute(&pool).await?;

    let locks = builder(pool.clone()).connect_timeout(PATIENCE).await?;
    Ok(Shop { owner: Some(owner), ..Shop::at(&url, locks, pool)? })
}

fn in_database(pool: Pool<Database>) -> LocksBuilder {
    Locks::database(pool).default_timeout(None).default_wait(None)
}

/// Starts a call that writes the order `id`, and returns once its body has paused.
async fn begin(shop: &Shop, id: i64) -> Outcome<(JoinHandle<Result<(), Problem>>, Paused)> {
    let (at, mut paused) = pause();
    let locks = shop.locks.clone();
    let call = tokio::spawn(async move { write(&locks, id, Then::Pause(at)).await });
    paused.reached().await?;
    Ok((call, paused))
}

async fn orders(shop: &Shop) -> sqlx::Result<Vec<i64>> {
    sqlx::query_scalar("SELECT id FROM orders ORDER BY id").fetch_all(&shop.direct).await
}

/// Checks that a call has failed with an error of this `kind`, whose message speaks of no lock.
#[track_caller]
pub(super) fn assert_fails(result: Result<(), Problem>, kind: &str) -> Error {
    let Err(Problem::Lock(error)) = result else { panic!("{result:?}") };
    assert_eq!(error.kind(), kind, "{error}");
    for words in ["lock \"", "the lock", "no lock"] {
        assert!(!error.to_string().contains(words), "{error}");
    }
    error
}
