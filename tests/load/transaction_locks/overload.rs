//! When the pool has too few connections, the excess calls are refused and the others commit.

use std::time::{Duration, Instant};

use zklock::{Guard, zk_lock};
use zklock_fixtures::{Outcome, Problem, soon, until};

use super::{
    create,
    payer::{Connection, Payer},
};

/// Returns the time at which the body's `timeout` ends.
#[zk_lock(path = "/accounts/{id}", timeout = timeout, wait = timeout, locks = payer.locks, transactional)]
async fn deadline(
    payer: &Payer,
    id: u32,
    timeout: Duration,
    #[guard] guard: &Guard,
    #[tx] _tx: &mut Connection,
) -> Result<Instant, Problem> {
    Ok(Instant::now() + guard.remaining().unwrap_or_default())
}

#[tokio::test(flavor = "multi_thread")]
async fn g06_the_wait_for_a_connection_does_not_use_up_the_timeout() -> Outcome {
    let (url, _server) = create().await?;
    let (payer, timeout) = (Payer::open(&url, "service", 1).await?, Duration::from_mins(1));
    let only_connection = payer.pool.acquire().await?;
    let release = async {
        until("the grant", async || !payer.locks.snapshot().held.is_empty()).await?;
        let granted = Instant::now();
        tokio::time::sleep(Duration::from_millis(500)).await;
        drop(only_connection);
        Outcome::Ok(granted)
    };
    let (deadline, granted) = tokio::join!(deadline(&payer, 1, timeout), release);
    assert!(deadline? > granted? + timeout);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g13_each_call_waits_for_a_full_pool_until_its_own_limit() -> Outcome {
    let (url, _server) = create().await?;
    let payer = Payer::open(&url, "service", 1).await?;
    let _only_connection = payer.pool.acquire().await?;
    let timeout = Duration::from_secs(1);
    for id in 0..2 {
        let asked = Instant::now();
        let result = soon("a refusal", deadline(&payer, id, timeout)).await;
        assert!(matches!(&result, Err(Problem::Lock(error)) if error.is_retryable()), "{result:?}");
        assert!(asked.elapsed() >= timeout);
    }
    Ok(())
}
