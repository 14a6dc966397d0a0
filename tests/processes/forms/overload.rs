//! When the pool has too few connections, the excess calls are refused and the others commit.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use zklock::{Guard, zk_lock};
use zklock_fixtures::{Outcome, Problem, soon, until};

use super::{
    bank::{Bank, Connection},
    create,
};

/// Returns the time at which the body's `timeout` ends.
#[zk_lock(path = "/accounts/{id}", timeout = timeout, locks = bank.locks, transactional)]
async fn deadline(
    bank: &Bank,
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
    let (bank, timeout) = (Bank::open(&url, "service", 1).await?, Duration::from_mins(1));
    let only_connection = bank.pool.acquire().await?;
    let release = async {
        until("the grant", async || !bank.locks.snapshot().held.is_empty()).await?;
        let granted = Instant::now();
        tokio::time::sleep(Duration::from_millis(500)).await;
        drop(only_connection);
        Outcome::Ok(granted)
    };
    let (deadline, granted) = tokio::join!(deadline(&bank, 1, timeout), release);
    assert!(deadline? > granted? + timeout);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g13_an_overloaded_pool_refuses_calls_long_before_their_timeout() -> Outcome {
    let (url, _server) = create().await?;
    let bank = Bank::open(&url, "service", 1).await?;
    let _only_connection = bank.pool.acquire().await?;
    let (timeout, mut calls) = (Duration::from_secs(4), JoinSet::new());
    let refused = soon("a refusal", async {
        let mut id = 0;
        loop {
            // The short calls pace the long ones. The first long call that fails shows the overload.
            let short = deadline(&bank, 0, Duration::from_millis(200)).await;
            assert!(matches!(&short, Err(Problem::Lock(error)) if error.is_retryable()), "{short:?}");
            id += 1;
            let (bank, asked) = (bank.clone(), Instant::now());
            calls.spawn(async move { (deadline(&bank, id, timeout).await, asked.elapsed()) });
            if let Some(Ok((Err(Problem::Lock(error)), waited))) = calls.try_join_next()
                && waited < timeout
                && error.to_string().contains("the pool had no free connection")
            {
                return error;
            }
        }
    });
    assert!(refused.await.is_retryable());
    Ok(())
}
