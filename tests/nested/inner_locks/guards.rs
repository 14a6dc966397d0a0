//! A `Guard` that a `transactional` body acquires is an inner lock that names no connection.

use std::time::Duration;

use sea_orm::ConnectionTrait as _;
use zklock::{
    Database, Error, Guard, Lock, Locks, SeaOrmTx, TestClock, blocking,
    sqlx::{MySql, MySqlConnection, MySqlPool, PgConnection, PgPool, Pool, Postgres, Sqlite},
    zk_lock,
};
use zklock_fixtures::{Outcome, Problem, chroot, patient, queued, soon};

use super::{Called, joined, mariadb_url, on_every_store, outer, postgres_url, sqlite_url, unnamed};

const HOUR: Duration = Duration::from_hours(1);

/// Returns a lock of each kind on `/inner`, and one on a list with that path.
fn every_kind(locks: &Locks) -> [Lock; 5] {
    let path = "/inner";
    [
        locks.mutex(path),
        locks.read(path),
        locks.write(path),
        locks.semaphore(path, 2),
        locks.all([path, "/list"]),
    ]
}

async fn is_taken(locks: &Locks) -> Called<bool> {
    Ok(!locks.inspect("/inner").await?.is_empty())
}

async fn in_memory<DB: Database>(url: &str) -> Outcome<Locks> {
    Ok(patient("memory:").pool(Pool::<DB>::connect(url).await?).await?)
}

/// Returns locks on PostgreSQL whose time passes only on request.
async fn with_clock() -> Outcome<(Locks, TestClock)> {
    let clock = TestClock::new();
    let builder = Locks::builder("memory:").default_timeout(HOUR).grace(100 * HOUR).test_clock(&clock);
    Ok((builder.pool(PgPool::connect(&postgres_url().await?).await?).await?, clock))
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Called<T>, cause: &str) {
    let Err(Problem::Lock(error @ Error::Config { .. })) = result else { panic!("{cause}: {result:?}") };
    for text in [cause, "a `Guard`", "`ignore_transactions`"] {
        assert!(error.to_string().contains(text), "{error}");
    }
}

async fn check_kept_until_the_end<DB: Database>(locks: &Locks) -> Outcome {
    for (lock, commits) in every_kind(locks).into_iter().zip([true, false, true, true, true]) {
        let called = outer::<DB, _>(locks, async |_| {
            let first = lock.clone().acquire().await?;
            let token = first.fencing_token();
            first.release().await?;
            assert!(is_taken(locks).await?, "{lock:?}");

            let second = lock.clone().try_acquire().await?;
            assert_eq!(second.map(|second| second.fencing_token()), Some(token), "{lock:?}");
            assert!(is_taken(locks).await?, "{lock:?}");
            if commits { Ok(()) } else { Err(Problem::Own("the body has failed")) }
        });

        assert_eq!(soon("the transaction", called).await.is_ok(), commits, "{lock:?}");
        queued(locks, "/inner", 0).await?;
    }
    Ok(())
}

#[tokio::test]
async fn g04_a_released_guard_keeps_its_lock_until_the_transaction_ends() -> Outcome {
    let folder = tempfile::tempdir()?;
    check_kept_until_the_end::<Sqlite>(&in_memory::<Sqlite>(&sqlite_url(&folder)).await?).await?;
    check_kept_until_the_end::<MySql>(&in_memory::<MySql>(&mariadb_url().await?).await?).await?;
    on_every_store(check_kept_until_the_end::<Postgres>).await
}

#[tokio::test]
async fn g04_a_kept_guard_admits_no_reader_by_a_downgrade() -> Outcome {
    let locks = &in_memory::<Postgres>(&postgres_url().await?).await?;

    let called = outer::<Postgres, _>(locks, async |_| {
        let refused = locks.write("/inner").acquire().await?.downgrade().await.unwrap_err();
        assert!(matches!(refused, Error::Config { .. }), "{refused}");

        // A spawned task is outside the call, and so cannot re-enter its lock.
        let reader = tokio::spawn(locks.read("/inner").try_acquire());
        assert!(reader.await.unwrap()?.is_none());
        Ok(())
    });

    soon("the transaction", called).await?;
    queued(locks, "/inner", 0).await
}

/// What has locked the path earlier in the transaction.
#[derive(Clone, Copy, Debug)]
enum Earlier {
    Nothing,
    Guard,
    PlainCall,
    JoinedCall,
}

/// Returns a guard that has outlived the transaction in which `lock` was acquired.
async fn survivor(locks: &Locks, earlier: Earlier, lock: Lock, commits: bool) -> Guard {
    let mut guard = None;
    let called = outer::<Postgres, _>(locks, async |tx| {
        match earlier {
            Earlier::Nothing => {}
            Earlier::Guard => drop(lock.clone().acquire().await?),
            Earlier::PlainCall => unnamed(locks).await?,
            Earlier::JoinedCall => joined(locks, tx).await?,
        }
        guard = Some(lock.acquire().await?);
        if commits { Ok(()) } else { Err(Problem::Own("the body has failed")) }
    });

    let result = soon("the transaction", called).await;
    assert_eq!(result.is_ok(), commits, "{result:?}");
    guard.unwrap()
}

#[tokio::test]
async fn g01_a_guard_that_outlives_its_transaction_keeps_its_lock() -> Outcome {
    let (locks, clock) = &with_clock().await?;
    for earlier in [Earlier::Nothing, Earlier::Guard, Earlier::PlainCall, Earlier::JoinedCall] {
        for lock in [locks.mutex("/inner"), locks.all(["/inner", "/list"])] {
            for commits in [true, false] {
                let guard = survivor(locks, earlier, lock.clone(), commits).await;
                clock.advance(1000 * HOUR);
                guard.run(async {}).await?;
                assert!(lock.clone().try_acquire().await?.is_none(), "{earlier:?}");

                soon("the release", tokio::spawn(guard.release())).await??;
                assert!(!is_taken(locks).await?, "{earlier:?}");
            }
        }
    }
    assert!(locks.snapshot().held.is_empty());
    Ok(())
}

#[tokio::test]
async fn g07_a_guard_that_has_reentered_a_kept_lock_releases_it_and_notices_its_loss() -> Outcome {
    on_every_store(async |locks| {
        let guard = survivor(locks, Earlier::Guard, locks.mutex("/inner"), true).await;
        assert!(guard.is_held() && is_taken(locks).await?);
        soon("the release", guard.release()).await?;
        assert!(!is_taken(locks).await?);

        let guard = survivor(locks, Earlier::Guard, locks.mutex("/inner"), true).await;
        let status = locks.admin().show("/inner").await?;
        locks.admin().break_lock(&status.holders[0]).await?;
        soon("the loss", guard.lost()).await;
        assert!(!guard.is_held());
        Ok(())
    })
    .await
}

#[tokio::test]
async fn g04_a_release_in_another_task_does_not_free_the_lock_before_the_commit() -> Outcome {
    let locks = &in_memory::<Postgres>(&postgres_url().await?).await?;
    let called = outer::<Postgres, _>(locks, async |_| {
        // A spawned task is outside the transaction.
        tokio::spawn(locks.mutex("/inner").acquire()).await.unwrap()?.release().await?;
        assert!(!is_taken(locks).await?);

        tokio::spawn(locks.mutex("/inner").acquire().await?.release()).await.unwrap()?;
        is_taken(locks).await
    });
    assert!(soon("the transaction", called).await?);
    Ok(())
}

#[tokio::test]
async fn g06_only_a_chosen_timeout_of_a_guard_ends_its_transaction() -> Outcome {
    let (locks, clock) = &with_clock().await?;
    let called = outer::<Postgres, _>(locks, async |_| {
        let extended = locks.mutex("/extended").timeout(HOUR).acquire().await?;
        extended.extend(3 * HOUR)?;
        locks.mutex("/inner").acquire().await?.run(async {}).await?;
        clock.advance(2 * HOUR);
        Ok(extended.check()?)
    });
    soon("the transaction", called).await?;

    let stopped = outer::<Postgres, _>(locks, async |_| {
        let _guard = locks.mutex("/inner").timeout(HOUR).acquire().await?;
        clock.advance(2 * HOUR);
        Ok(())
    });
    let stopped = soon("the rollback", stopped).await;
    let Err(Problem::Lock(Error::Overrun { path, .. })) = &stopped else { panic!("{stopped:?}") };
    assert_eq!(path.as_str(), "/inner");
    Ok(())
}

#[tokio::test]
async fn g02_a_guard_needs_read_committed_unless_it_ignores_transactions() -> Outcome {
    let locks = &in_memory::<MySql>(&mariadb_url().await?).await?;
    for lock in every_kind(locks) {
        let body = async |_: &mut MySqlConnection| {
            assert_refused(lock.clone().acquire().await.map_err(Problem::from), "READ COMMITTED");
            assert!(!is_taken(locks).await?);

            lock.ignore_transactions().acquire().await?.release().await?;
            is_taken(locks).await
        };
        assert!(!locks.mutex("/outer").transaction(body).await?);
    }
    Ok(())
}

#[tokio::test]
async fn g04_a_guard_is_refused_where_the_transaction_cannot_keep_it() -> Outcome {
    let url = postgres_url().await?;
    let pool = PgPool::connect(&url).await?;
    let locks = &patient(&url).pool(pool.clone()).await?;
    let lock = || locks.mutex("/inner").timeout(None);

    outer::<Postgres, _>(locks, async |_| {
        assert_refused(lock().run_blocking(|_| ()).map_err(Problem::from), "`blocking`");
        assert_refused(blocking::wait(lock().acquire()).map_err(Problem::from), "`blocking`");
        Ok(lock().ignore_transactions().run_blocking(|_| ())?)
    })
    .await?;

    let body = async |_: &mut PgConnection| {
        assert_refused(lock().acquire().await.map_err(Problem::from), "zklock did not begin");
        lock().ignore_transactions().acquire().await.map(drop)
    };
    locks.mutex("/outer").transaction_on(&mut pool.begin().await?, body).await?;
    Ok(())
}

#[tokio::test]
async fn the_lock_of_a_transaction_cannot_ignore_transactions() -> Outcome {
    let pool = PgPool::connect(&postgres_url().await?).await?;
    let locks = patient("memory:").pool(pool.clone()).await?;
    let lock = locks.mutex("/inner").ignore_transactions();

    let own = lock.clone().transaction(async |_: &mut PgConnection| Ok::<_, Error>(())).await;
    let kept = lock.until_commit(&mut pool.begin().await?).await;
    for error in [own.unwrap_err(), kept.unwrap_err()] {
        assert!(error.to_string().contains("remove `ignore_transactions`"), "{error}");
    }
    Ok(())
}

#[tokio::test]
async fn g04_a_resumed_lock_is_kept_and_survives_a_refusal() -> Outcome {
    let zookeeper = chroot().await?;
    let locks = &patient(&zookeeper.url()).pool(MySqlPool::connect(&mariadb_url().await?).await?).await?;
    let token = &locks.mutex("/inner").ttl(HOUR).acquire().await?.detach().await?;

    let at_repeatable_read = async |_: &mut MySqlConnection| {
        assert_refused(locks.resume(token).acquire().await.map_err(Problem::from), "READ COMMITTED");
        locks.resume(token).ignore_transactions().acquire().await?.detach().await
    };
    locks.mutex("/outer").transaction(at_repeatable_read).await?;

    let called = outer::<MySql, _>(locks, async |_| {
        locks.resume(token).acquire().await?.release().await?;
        is_taken(locks).await
    });
    assert!(soon("the transaction", called).await?);
    queued(locks, "/inner", 0).await
}

/// Runs a statement under `guard`, which the caller has acquired, and returns whether its lock outlasts the release.
#[zk_lock(path = "/outer", locks = locks, transactional)]
async fn is_kept_by_sea_orm(locks: &Locks, guard: Guard, #[tx] db: &SeaOrmTx<'_, Postgres>) -> Called<bool> {
    guard.run(db.execute_unprepared("SELECT 1")).await?.unwrap();
    guard.release().await?;
    is_taken(locks).await
}

#[tokio::test]
async fn g04_a_statement_of_sea_orm_keeps_an_older_guard_unless_that_ignores_transactions() -> Outcome {
    let locks = &in_memory::<Postgres>(&postgres_url().await?).await?;
    let lock = locks.mutex("/inner");

    assert!(is_kept_by_sea_orm(locks, lock.clone().acquire().await?).await?);
    assert!(!is_kept_by_sea_orm(locks, lock.ignore_transactions().acquire().await?).await?);
    Ok(())
}
