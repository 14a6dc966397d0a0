//! The key of a period, on every database.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use anyhow::{Result, ensure};
use sea_orm::ConnectionTrait as _;
use zklock::{
    Due, Error, JobOutcome, Locks, SeaOrmTx,
    sqlx::{self, Pool},
    zk_lock,
};
use zklock_fixtures::{Outcome, empty::Owner, until};

use super::{Connection, Db, create};
use crate::{
    schedule::reset,
    transactional::{LEDGER, entries, insert, store_at},
};

const NOON: &str = "2026-06-01T12:00Z";

pub(super) async fn open() -> Outcome<(Pool<Db>, Owner)> {
    let (url, owner) = create().await?;
    let pool = Pool::connect(&url).await?;
    sqlx::raw_sql(LEDGER).execute(&pool).await?;
    Ok((pool, owner))
}

#[zk_lock(path = "/jobs/{tenant}", cron = pattern, zone = zone, timeout = "1m", skip(pattern, zone), transactional)]
async fn pay(
    tenant: &str,
    pattern: &str,
    zone: &str,
    #[due] due: Due,
    #[tx] tx: &mut Connection,
) -> Result<()> {
    insert(&format!("{tenant} {}", due.date())).execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn g14_a_date_commits_once_for_each_path_after_a_reset_a_lost_store_and_moved_times() -> Outcome {
    let (pool, _owner) = open().await?;
    for (pattern, zone) in [("0 3 * * *", "UTC"), ("0 4 * * *", "UTC"), ("0 1 * * MON", "Asia/Tokyo")] {
        let (locks, _) = store_at(NOON, &pool).await?;
        for tenant in ["a", "b", "a"] {
            locks.scope(pay(tenant, pattern, zone)).await?;
            reset(&locks, &format!("/jobs/{tenant}")).await?;
        }
    }
    assert_eq!(entries(&pool).await?, ["a 2026-06-01", "b 2026-06-01"]);

    let (locks, _) = store_at("2026-06-01T16:30Z", &pool).await?;
    locks.scope(pay("a", "0 1 * * *", "Asia/Tokyo")).await?;
    assert_eq!(entries(&pool).await?, ["a 2026-06-01", "a 2026-06-02", "b 2026-06-01"]);
    Ok(())
}

#[zk_lock(path = "/jobs/sum", once_per = period, timeout = "1m", skip(period), transactional)]
async fn sum(period: Duration, #[due] due: Due, #[tx] db: &SeaOrmTx<'_, Db>) -> Result<()> {
    let hour = due.time().duration_since(std::time::UNIX_EPOCH)?.as_secs() / 3600 % 24;
    db.execute_unprepared(&format!("INSERT INTO ledger VALUES ('{hour}')")).await?;
    Ok(())
}

#[tokio::test]
async fn g14_a_shorter_period_commits_once_for_each_start_also_with_sea_orm() -> Outcome {
    let (pool, _owner) = open().await?;
    for (time, hours) in [("12:10", 1), ("12:50", 1), ("13:10", 2), ("13:20", 1), ("14:10", 2)] {
        let (locks, _) = store_at(&format!("2026-06-01T{time}Z"), &pool).await?;
        locks.scope(sum(Duration::from_hours(hours))).await?;
    }
    assert_eq!(entries(&pool).await?, ["12", "13", "14"]);

    let expiring = "SELECT 1 FROM zklock_once WHERE template = 'job:/jobs/sum' AND expires_at IS NOT NULL";
    assert_eq!(sqlx::raw_sql(expiring).fetch_all(&pool).await?.len(), 3);
    Ok(())
}

#[zk_lock(path = "/jobs/late", cron = "0 23 * * *", timeout = "none", skip(starts), transactional)]
async fn fails_twice(starts: Arc<AtomicU32>, #[due] due: Due, #[tx] tx: &mut Connection) -> Result<()> {
    insert(&due.date()).execute(tx).await?;
    ensure!(starts.fetch_add(1, Ordering::Relaxed) >= 2, "this attempt fails");
    Ok(())
}

#[tokio::test]
async fn a_schedule_repeats_a_failed_run_with_its_date_after_midnight() -> Outcome {
    let (pool, _owner) = open().await?;
    let (locks, clock) = store_at(NOON, &pool).await?;
    let starts = Arc::new(AtomicU32::new(0));
    let counted = starts.clone();
    locks.schedule(move || fails_twice(counted.clone()))?;
    clock.advance(Duration::from_hours(13));

    let last_run = async |locks: &Locks| locks.admin().job("/jobs/late").await.unwrap();
    until("a success", async || {
        clock.advance(Duration::from_secs(1));
        last_run(&locks).await.is_some_and(|run| run.outcome == JobOutcome::Succeeded)
    })
    .await?;
    assert_eq!((entries(&pool).await?, starts.load(Ordering::Relaxed)), (vec!["2026-06-01".to_owned()], 3));
    Ok(())
}

#[zk_lock(path = "/jobs/limited", once_per = "1d", attempts = 2, timeout = "1m", transactional)]
async fn limited(#[tx] _tx: &mut Connection) -> Result<()> {
    anyhow::bail!("this attempt fails")
}

#[tokio::test]
async fn attempts_still_limit_a_transactional_job() -> Outcome {
    let (pool, _owner) = open().await?;
    let (locks, _) = store_at(NOON, &pool).await?;
    for is_exhausted in [false, false, true] {
        let error = locks.scope(limited()).await.unwrap_err();
        assert_eq!(matches!(error.downcast_ref(), Some(Error::JobFailed { .. })), is_exhausted, "{error}");
    }
    Ok(())
}

#[tokio::test]
async fn a_schedule_refuses_a_job_without_a_pool() {
    assert!(matches!(Locks::memory().schedule(limited), Err(Error::NotInstalled { .. })));
}

/// This is the function that a job without a transaction had to call.
#[zk_lock(path = "/jobs/bill", once(name = "bill", key = "{day}", keep = "90d"), transactional)]
async fn bill(day: &str, #[tx] tx: &mut Connection) -> Result<()> {
    insert(day).execute(tx).await?;
    Ok(())
}

#[zk_lock(path = "/jobs/nightly", cron = "30 2 * * *", timeout = "1m", once(name = "bill"), transactional)]
async fn nightly(#[due] due: Due, #[tx] tx: &mut Connection) -> Result<()> {
    insert(&due.date()).execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn g14_a_name_shares_the_dates_of_an_inner_function_in_both_directions() -> Outcome {
    let (pool, _owner) = open().await?;
    let (old, _) = store_at(NOON, &pool).await?;
    let (new, clock) = store_at(NOON, &pool).await?;

    old.scope(bill("2026-06-01")).await?;
    new.scope(nightly()).await?;
    clock.advance(Duration::from_hours(24));
    new.scope(nightly()).await?;
    let error = old.scope(bill("2026-06-02")).await.unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(Error::KeyReused { .. })), "{error}");
    assert_eq!(entries(&pool).await?, ["2026-06-01", "2026-06-02"]);

    let error = new.scope(bill("2026-06-03")).await.unwrap_err();
    assert!(error.to_string().contains("belongs to"), "{error}");
    Ok(())
}
