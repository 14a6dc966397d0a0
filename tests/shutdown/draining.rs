//! A draining instance begins no work of its own, but finishes its jobs and serves its requests.

use std::time::Duration;

use tokio::{sync::mpsc, task::JoinHandle, time::sleep};
use zklock::{Error, Guard, Health, Locks, LostReason, TestClock, zk_lock};
use zklock_fixtures::{Outcome, candidate, in_time, on_clock};

const MINUTE: Duration = Duration::from_mins(1);

#[zk_lock(path = "/jobs/bill/{tenant}", once_per = "1d", timeout = "5m")]
async fn bill(tenant: u32) -> Result<(), Error> {
    sleep(MINUTE).await;
    Ok(())
}

#[zk_lock(path = "/jobs/nightly", once_per = "1d", timeout = "1h", skip(billed))]
async fn nightly(billed: mpsc::UnboundedSender<u32>) -> Result<(), Error> {
    for tenant in 0..3 {
        bill(tenant).await?;
        billed.send(tenant).unwrap();
    }
    Ok(())
}

/// Returns the tenants that are billed. The channel closes when the schedule ends.
fn schedule_nightly(locks: &Locks) -> Outcome<mpsc::UnboundedReceiver<u32>> {
    let (sender, billed) = mpsc::unbounded_channel();
    locks.schedule(move || nightly(sender.clone()))?;
    Ok(billed)
}

#[tokio::test(start_paused = true)]
async fn requests_get_their_locks_but_no_job_starts() -> Outcome {
    let locks = on_clock(&TestClock::new()).await?;
    locks.drain();
    assert_eq!(locks.health(), Health::ShuttingDown);

    let request = locks.mutex("/orders/1").acquire().await?;
    assert!(matches!(locks.scope(bill(0)).await, Err(Error::Closed { .. })));
    assert!(matches!(request.run(locks.scope(bill(0))).await?, Err(Error::Closed { .. })));
    assert_eq!(in_time(schedule_nightly(&locks)?.recv()).await, None);
    assert_eq!(locks.admin().job("/jobs/bill/0").await?, None);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_waiting_job_uses_no_attempt_and_its_schedule_ends() -> Outcome {
    let locks = on_clock(&TestClock::new()).await?;
    let guard = locks.mutex("/jobs/nightly").timeout(None).acquire().await?;
    let mut billed = schedule_nightly(&locks)?;
    sleep(MINUTE).await;
    assert_eq!(locks.snapshot().waiting.len(), 1);

    locks.drain();
    drop(guard);
    assert_eq!(in_time(billed.recv()).await, None);
    assert_eq!(locks.admin().job("/jobs/nightly").await?, None);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_running_job_still_calls_other_jobs_during_the_shutdown() -> Outcome {
    let locks = on_clock(&TestClock::new()).await?;
    let mut billed = schedule_nightly(&locks)?;
    sleep(MINUTE / 2).await;
    locks.drain();
    sleep(MINUTE).await;

    assert!(locks.shutdown(5 * MINUTE).await);
    for expected in [Some(0), Some(1), Some(2), None] {
        assert_eq!(in_time(billed.recv()).await, expected);
    }
    Ok(())
}

/// Starts a job whose spawned tasks lock one account each, for a minute.
async fn spawning_job(locks: &Locks) -> JoinHandle<Result<(), Error>> {
    let job = locks.mutex("/jobs/spawning").timeout(60 * MINUTE).once_per(24 * 60 * MINUTE);
    let locks = locks.clone();
    let body = async move |_: &Guard| {
        for account in 0..3 {
            let lock = locks.mutex(format!("/accounts/{account}")).timeout(None);
            tokio::spawn(async { lock.acquire().await?.run(sleep(MINUTE)).await }).await.unwrap()?;
        }
        Ok::<_, Error>(())
    };

    let job = tokio::spawn(async { job.run(body).await.map(drop) });
    sleep(MINUTE / 2).await;
    job
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_refuses_calls_only_after_the_running_jobs() -> Outcome {
    let locks = on_clock(&TestClock::new()).await?;
    let guard = locks.mutex("/slow").timeout(None).acquire().await?;
    let job = spawning_job(&locks).await;

    let (is_clean, ()) = tokio::join!(locks.shutdown(5 * MINUTE), async {
        job.await.unwrap().unwrap();
        assert!(matches!(locks.mutex("/late").acquire().await, Err(Error::Closed { .. })));
        drop(guard);
    });
    assert!(is_clean);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_job_that_exceeds_the_limit_is_told_of_the_shutdown() -> Outcome {
    let locks = on_clock(&TestClock::new()).await?;
    let job = spawning_job(&locks).await;

    assert!(!locks.shutdown(MINUTE).await);
    let error = job.await?.unwrap_err();
    assert!(matches!(error, Error::Lost { reason: LostReason::Closed, .. }), "{error}");
    assert!(error.to_string().contains("the limit for the shutdown"), "{error}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn close_ends_an_idle_and_a_running_schedule() -> Outcome {
    for elapsed in [MINUTE / 2, 60 * MINUTE] {
        let locks = on_clock(&TestClock::new()).await?;
        let mut billed = schedule_nightly(&locks)?;
        sleep(elapsed).await;

        locks.close().await;
        let count = in_time(async {
            let mut count = 0;
            while billed.recv().await.is_some() {
                count += 1;
            }
            count
        });
        assert_eq!(count.await, if elapsed < MINUTE { 0 } else { 3 });
    }
    Ok(())
}

#[tokio::test]
async fn a_leader_is_asked_to_stop_and_no_term_follows() -> Outcome {
    let locks = Locks::memory();
    let (leader, mut terms) = candidate(&locks, "/outbox");
    let term = in_time(terms.recv()).await.unwrap();

    locks.drain();
    in_time(term.stopping()).await;
    assert!(term.is_stopping() && term.is_leading());

    term.resign();
    assert_eq!(term.ended().await, LostReason::Released);
    in_time(leader).await??;
    assert!(terms.recv().await.is_none());
    Ok(())
}
