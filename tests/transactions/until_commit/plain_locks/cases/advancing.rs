//! An exclusive plain lock advances its fence row between its work and its release.

use std::{future::pending, panic::AssertUnwindSafe, time::Duration};

use anyhow::{Result, bail};
use futures_util::FutureExt as _;
use zklock::{Locks, sqlx::Pool, zk_lock};
use zklock_fixtures::{Outcome, PATIENCE, TryUntilAnswered as _, queued, until};
use zklock_testkit::Proxy;

use super::{
    Db,
    services::{ACCOUNT, Connection, WebAndWorker, balance, credit, debit, joined_debit},
};

#[zk_lock(path = "/ledgers/{id}", locks = locks)]
async fn locked(locks: &Locks, id: u32, work: impl Future<Output = Result<()>>) -> Result<()> {
    work.await
}

#[tokio::test]
async fn g02_a_snapshot_from_during_the_work_is_outdated_however_the_work_ends() -> Outcome {
    let services = WebAndWorker::open().await?;
    services.open_debit().await?.commit().await?;

    for ending in ["return", "error", "panic", "drop"] {
        let mut snapshot = None;
        let (report_snapshot, has_snapshot) = tokio::sync::oneshot::channel();
        let call = locked(&services.worker, 1, async {
            snapshot = Some(services.snapshot().await?);
            match ending {
                "return" => Ok(()),
                "error" => bail!("the work has failed"),
                "panic" => panic!("the work has panicked"),
                _ => {
                    report_snapshot.send(()).unwrap();
                    pending().await
                }
            }
        });
        tokio::select! {
            _ = AssertUnwindSafe(call).catch_unwind() => {}
            Ok(()) = has_snapshot => {}
        }

        assert_outdated(joined_debit(&services.web, 1, &mut snapshot.unwrap()).await, ending);
    }
    Ok(())
}

#[tokio::test]
async fn g02_a_release_by_force_and_a_downgrade_advance_the_row() -> Outcome {
    let services = WebAndWorker::open().await?;
    services.open_debit().await?.commit().await?;

    let hung = services.worker.mutex(ACCOUNT).acquire().await?;
    let mut snapshot = services.snapshot().await?;
    hung.extend(Duration::from_millis(1))?;
    assert_outdated(debit(&services.web, 1, &mut snapshot).await, "force");
    drop(snapshot);

    let writer = services.worker.write(ACCOUNT).acquire().await?;
    let before = services.writers().await?;
    let reader = writer.downgrade().await?;
    let after = services.writers().await?;
    assert_ne!(after, before);

    reader.release().await?;
    assert_eq!(services.writers().await?, after);
    Ok(())
}

#[zk_lock(path = "/audits", locks = locks, transactional(isolation = "read committed"))]
async fn audit(
    locks: &Locks,
    body: impl Future<Output = Result<()>>,
    #[tx] _tx: &mut Connection,
) -> Result<()> {
    body.await
}

#[tokio::test]
async fn g02_a_guard_that_outlives_its_transaction_advances_the_row_again() -> Outcome {
    let services = WebAndWorker::open().await?;
    services.open_debit().await?.commit().await?;
    let lock = services.worker.mutex(ACCOUNT);

    for (reenters, commits) in [(false, true), (true, true), (false, false), (true, false)] {
        let mut guard = None;
        let body = async {
            if reenters {
                drop(lock.clone().acquire().await?);
            }
            guard = Some(lock.clone().acquire().await?);
            if commits { Ok(()) } else { bail!("the body has failed") }
        };
        assert_eq!(audit(&services.worker, body).await.is_ok(), commits);

        let mut snapshot = services.snapshot().await?;
        guard.unwrap().release().await?;
        assert_outdated(debit(&services.web, 1, &mut snapshot).await, &format!("{reenters}, {commits}"));
    }

    // The commit is enough for a guard that ends with the body.
    audit(&services.worker, async { Ok(lock.acquire().await.map(drop)?) }).await?;
    let mut snapshot = services.snapshot().await?;
    Ok(debit(&services.web, 1, &mut snapshot).await?)
}

#[tokio::test]
async fn g02_an_inner_lock_advances_the_row_although_its_transaction_rolls_back() -> Outcome {
    #[zk_lock(path = "/ledgers/{id}", locks = locks, until_commit = tx)]
    async fn reserve(locks: &Locks, id: u32, tx: &mut Connection) -> Result<()> {
        balance(tx).await.map(drop)
    }
    #[zk_lock(path = "/orders", locks = locks, transactional(isolation = "read committed"))]
    async fn decline(
        locks: &Locks,
        pool: &Pool<Db>,
        reenters: bool,
        #[tx] tx: &mut Connection,
    ) -> Result<()> {
        if reenters {
            reserve(locks, 1, tx).await?;
        }
        credit(locks, 1, pool).await?;
        bail!("the order was declined")
    }

    let services = WebAndWorker::open().await?;
    services.open_debit().await?.commit().await?;

    for reenters in [false, true] {
        let mut snapshot = services.snapshot().await?;
        let error = decline(&services.worker, &services.pool, reenters).await.unwrap_err();
        assert_eq!(error.to_string(), "the order was declined");
        assert_outdated(debit(&services.web, 1, &mut snapshot).await, &format!("{reenters}"));
    }
    assert_eq!(services.balance().await?, 80);
    Ok(())
}

#[tokio::test]
async fn only_the_declared_paths_of_an_exclusive_lock_advance() -> Outcome {
    let services = WebAndWorker::open().await?;
    let locks = &services.worker;
    let paths = (1..=30).map(|id| format!("/ledgers/{id}")).chain(["/ledgers/1/statement".to_owned()]);
    locks.all(paths).acquire().await?.release().await?;
    let writers = services.writers().await?;
    assert_eq!(writers.len(), 30);

    for lock in [locks.read(ACCOUNT), locks.semaphore(ACCOUNT, 2), locks.mutex(ACCOUNT).ignore_transactions()]
    {
        lock.acquire().await?.release().await?;
    }
    assert_eq!(services.writers().await?, writers);

    locks.semaphore(ACCOUNT, 1).acquire().await?.release().await?;
    assert_ne!(services.writers().await?, writers);
    Ok(())
}

#[tokio::test]
async fn a_task_does_not_conflict_with_its_own_advance() -> Outcome {
    #[zk_lock(path = "/refunds", locks = locks, transactional(isolation = "repeatable read"))]
    async fn refund(locks: &Locks, #[tx] tx: &mut Connection) -> Result<()> {
        balance(tx).await?;
        joined_debit(locks, 1, tx).await
    }

    let services = WebAndWorker::open().await?;
    let locks = Locks::builder("memory:").default_timeout(PATIENCE).pool(services.pool.clone()).await?;
    for _ in 0..10 {
        credit(&locks, 1, &services.pool).await?;
        refund(&locks).await?;

        credit(&locks, 1, &services.pool).await?;
        drop(locks.mutex(ACCOUNT).try_until_answered().await?.expect("the call has returned"));
        locks
            .mutex(ACCOUNT)
            .wait(Duration::ZERO)
            .transaction(async |_: &mut Connection| anyhow::Ok(()))
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_function_returns_only_after_its_advance() -> Outcome {
    let services = WebAndWorker::open().await?;
    services.open_debit().await?.commit().await?;

    for _ in 0..10 {
        credit(&services.worker, 1, &services.pool).await?;
        let mut snapshot = services.snapshot().await?;
        joined_debit(&services.web, 1, &mut snapshot).await?;
        snapshot.commit().await?;
    }
    assert_eq!(services.balance().await?, 70 - 10 * 25);
    Ok(())
}

#[tokio::test]
async fn g05_a_failed_advance_releases_the_lock_and_is_no_error() -> Outcome {
    let services = WebAndWorker::open().await?;
    let network = Proxy::start(&services.url).await?;
    let locks = services.instance(&Pool::connect(&network.url(&services.url)).await?).await?;

    let guard = locks.mutex("/ledgers/2").acquire().await?;
    let outage = async {
        network.refuse();
        network.cut();
        Ok(())
    };
    locked(&locks, 1, outage).await?;
    guard.release().await?;
    queued(&locks, ACCOUNT, 0).await?;
    assert!(locks.inspect("/ledgers/2").await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn g05_a_transaction_that_outlasts_the_guard_does_not_keep_the_lock() -> Outcome {
    let services = WebAndWorker::open().await?;
    let guard = services.web.mutex(ACCOUNT).acquire().await?;
    let tx = guard.run(services.open_debit()).await??;
    guard.release().await?;

    tx.commit().await?;
    credit(&services.worker, 1, &services.pool).await?;
    assert_eq!(services.balance().await?, 75);
    Ok(())
}

#[tokio::test]
async fn g02_the_row_advances_after_the_rollback_of_a_transaction_that_outlasts_the_guard() -> Outcome {
    let services = WebAndWorker::open().await?;
    services.open_debit().await?.commit().await?;
    let before = services.writers().await?;

    let guard = services.web.all([ACCOUNT, "/ledgers/2"]).acquire().await?;
    let mut snapshot = services.snapshot().await?;
    let tx = guard.run(services.open_debit()).await??;
    guard.release().await?;
    until("the advance of the free row", async || services.writers().await.unwrap().len() == 2).await?;

    tx.rollback().await?;
    until("the advance of the locked row", async || !services.writers().await.unwrap().contains(&before[0]))
        .await?;
    assert_outdated(debit(&services.worker, 1, &mut snapshot).await, "rollback");
    Ok(())
}

#[tokio::test]
async fn g02_a_late_advance_leaves_the_row_to_the_next_holder() -> Outcome {
    let services = WebAndWorker::open().await?;
    let network = Proxy::start(&services.url).await?;
    let locks = services.instance(&Pool::connect(&network.url(&services.url)).await?).await?;
    locks.mutex(ACCOUNT).acquire().await?.release().await?;

    let guard = locks.mutex(ACCOUNT).acquire().await?;
    let advance = network.hold_request("zklock", 1);
    drop(guard);
    advance.fired().await?;

    let admin = services.web.admin();
    assert!(admin.break_lock(&admin.show(ACCOUNT).await?.holders[0]).await?);
    services.open_debit().await?.commit().await?;
    let writers = services.writers().await?;

    advance.release();
    assert!(locks.flush(PATIENCE).await);
    assert_eq!(services.writers().await?, writers);
    Ok(())
}

#[track_caller]
fn assert_outdated(result: Result<()>, ending: &str) {
    let error = result.expect_err(ending);
    assert!(zklock::is_retryable(&*error), "{ending}: {error:?}");
}
