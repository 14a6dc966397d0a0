//! No key covers a separate transaction of the body, so a job is not repeated after one.

use std::future::pending;

use anyhow::{Result, bail, ensure};
use tokio::sync::Notify;
use zklock::{Error, JobOutcome, transactional, zk_lock};
use zklock_fixtures::Outcome;

use super::{Connection, periods::open};
use crate::{
    schedule::reset,
    transactional::{entries, insert, store_at},
};

#[derive(Clone, Copy)]
enum Ending<'a> {
    Succeeds,
    Fails,
    FailsInside,
    Hangs(&'a Notify),
}

#[transactional(requires_new)]
async fn audit(succeeds: bool, #[tx] tx: &mut Connection) -> Result<()> {
    insert("audit").execute(tx).await?;
    ensure!(succeeds, "the audit fails");
    Ok(())
}

#[zk_lock(path = "/job", once_per = "1d", timeout = "1m", skip(ending), transactional)]
async fn job(ending: Ending<'_>, #[tx] tx: &mut Connection) -> Result<()> {
    insert("job").execute(tx).await?;
    audit(!matches!(ending, Ending::FailsInside)).await?;
    match ending {
        Ending::Succeeds | Ending::FailsInside => Ok(()),
        Ending::Fails => bail!("the job fails"),
        Ending::Hangs(hanging) => {
            hanging.notify_one();
            pending().await
        }
    }
}

#[tokio::test]
async fn g12_a_separate_commit_ends_the_repeats_after_an_error_and_after_an_interruption() -> Outcome {
    let (pool, _owner) = open().await?;
    let (locks, _) = store_at("2026-06-01T12:00Z", &pool).await?;
    let hanging = Notify::new();

    for ending in [Ending::Fails, Ending::Hangs(&hanging)] {
        tokio::select! {
            result = locks.scope(job(ending)) => assert!(result.is_err()),
            () = hanging.notified() => {}
        }
        let error = locks.scope(job(Ending::Succeeds)).await.unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(Error::JobFailed { .. })), "{error}");
        reset(&locks, "/job").await?;
    }
    assert_eq!(entries(&pool).await?, ["audit", "audit"]);
    Ok(())
}

#[tokio::test]
async fn a_separate_transaction_that_rolls_back_allows_a_repeat() -> Outcome {
    let (pool, _owner) = open().await?;
    let (locks, _) = store_at("2026-06-01T12:00Z", &pool).await?;

    assert!(locks.scope(job(Ending::FailsInside)).await.is_err());
    locks.scope(job(Ending::Succeeds)).await?;

    let run = locks.admin().job("/job").await?.ok_or("no run")?;
    assert_eq!((run.attempt, run.outcome), (2, JobOutcome::Succeeded));
    assert_eq!(entries(&pool).await?, ["audit", "job"]);
    Ok(())
}
