//! A call inside a job may wait longer than a request.

use std::time::Duration;

use tokio::time::Instant;
use zklock::{Error, Guard, Locks, TestClock, zk_lock};
use zklock_fixtures::Outcome;

#[zk_lock(path = "/seller", locks = locks)]
async fn pay(locks: &Locks) -> Result<(), Error> {
    Ok(())
}

/// Returns the seconds after which `call` has failed with `Busy`.
async fn seconds_until_busy<T>(call: impl Future<Output = Result<T, Error>>) -> u64 {
    let began = Instant::now();
    assert!(matches!(call.await, Err(Error::Busy { .. })));
    began.elapsed().as_secs()
}

#[tokio::test(start_paused = true)]
async fn g13_a_default_wait_is_a_tenth_of_the_jobs_timeout_if_that_is_longer() -> Outcome {
    let locks =
        Locks::builder("memory:").test_clock(&TestClock::new()).default_wait(Duration::from_secs(3)).await?;
    let seller = locks.mutex("/seller");
    let _holder = seller.clone().timeout(None).acquire().await?;

    for (timeout, expected) in [(Some(600), 60), (Some(20), 3), (None, 3)] {
        let job =
            locks.mutex(format!("/jobs/{}", timeout.unwrap_or(0))).timeout(timeout.map(Duration::from_secs));
        let body = async |_: &Guard| {
            assert_eq!(seconds_until_busy(pay(&locks)).await, expected);
            assert_eq!(seconds_until_busy(seller.clone().acquire()).await, expected);
            assert_eq!(seconds_until_busy(seller.clone().wait(Duration::from_secs(1)).acquire()).await, 1);
            Ok::<_, Error>(())
        };
        assert!(job.once_per(Duration::from_hours(24)).run(body).await?);
    }
    assert_eq!(seconds_until_busy(pay(&locks)).await, 3);
    Ok(())
}

#[cfg(feature = "_all-tests")]
mod in_transactions {
    use zklock::sqlx::{PgConnection, PgPool};
    use zklock_fixtures::{empty, soon};

    use super::{Duration, Error, Guard, Locks, Outcome, pay, seconds_until_busy, zk_lock};

    #[zk_lock(path = "/jobs/own", once_per = "1d", timeout = "1h", locks = locks, transactional)]
    async fn own(locks: &Locks, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
        soon("the end of the wait", seconds_until_busy(pay(locks))).await;
        Ok(())
    }

    #[zk_lock(path = "/seller", locks = locks, until_commit = tx)]
    async fn pay_in(locks: &Locks, tx: &mut PgConnection) -> Result<(), Error> {
        Ok(())
    }

    #[tokio::test]
    async fn g13_a_call_in_a_transaction_keeps_the_default_wait() -> Outcome {
        let pool = PgPool::connect(&empty::postgres().await?.0).await?;
        let locks = Locks::database(pool.clone()).default_wait(Duration::from_secs(2)).await?;
        let _holder = locks.mutex("/seller").wait(None).timeout(None).acquire().await?;

        let body = async |_: &Guard| {
            let mut tx = pool.begin().await?;
            soon("the end of the wait", seconds_until_busy(pay_in(&locks, &mut tx))).await;
            Outcome::Ok(())
        };
        let job =
            locks.mutex("/jobs/given").timeout(Duration::from_hours(1)).once_per(Duration::from_hours(24));
        let (own, given) = tokio::join!(own(&locks), job.run(body));
        own?;
        given.map(drop)
    }
}
