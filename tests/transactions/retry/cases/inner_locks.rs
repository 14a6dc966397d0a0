//! The option `retry` on a function whose body takes further locks.

use std::time::Duration;

use anyhow::Result;
use zklock::{Locks, TestClock, sqlx, zk_lock};
use zklock_fixtures::{
    Outcome, log, patient, queued,
    shop::charges::{STORES, charge, kind, runs_and_charges},
    soon,
};

use super::{Connection, Shop};

/// The `wait` of [`check_out`].
const WAIT: Duration = Duration::from_hours(1);

#[zk_lock(path = "/wallets/1", locks = locks, retry = 3, transactional)]
async fn debit(locks: &Locks, #[tx(join)] tx: &mut Connection) -> Result<()> {
    sqlx::query("UPDATE totals SET total = total - 1").execute(tx).await?;
    Ok(())
}

/// The path sorts after that of the wallet, so the inner call locks out of order.
#[zk_lock(path = "/web/carts/1", locks = shop.locks, wait = WAIT, retry = 3, transactional(isolation = "read committed"))]
async fn check_out(shop: &Shop, #[tx] tx: &mut Connection) -> Result<()> {
    charge(shop, tx).await?;
    debit(&shop.locks, tx).await
}

/// Opens a shop whose time passes only on `clock`, and whose inner calls wait for `default_wait`.
async fn on_clock(clock: &TestClock, default_wait: Duration) -> Result<Shop> {
    let mut shop = Shop::with_charges(STORES[0]).await?;
    shop.locks =
        patient("memory:").default_wait(default_wait).test_clock(clock).pool(shop.pool.clone()).await?;
    Ok(shop)
}

/// This is the first example of the guide to nested locks.
#[tokio::test]
async fn a_joined_call_with_retry_logs_no_error() -> Result<()> {
    for store in STORES {
        let shop = Shop::with_charges(store).await?;
        log::checked(debit(&shop.locks, &shop.pool)).await?;
        log::checked(check_out(&shop)).await?;
        assert_eq!(runs_and_charges(&shop).await?, (1, 1), "{store:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_body_that_merely_waits_is_not_repeated() -> Outcome {
    let clock = TestClock::new();
    let shop = on_clock(&clock, WAIT).await?;
    let holder = shop.locks.mutex("/wallets/1").acquire().await?;

    let release_later = async {
        for _ in 0..10 {
            queued(&shop.locks, "/wallets/1", 2).await?;
            clock.advance(WAIT / 20);
            tokio::task::yield_now().await;
        }
        Outcome::Ok(holder.release().await?)
    };
    let call = async { Outcome::Ok(log::checked(check_out(&shop)).await?) };
    soon("the checkout", async { tokio::try_join!(call, release_later) }).await?;

    assert_eq!(runs_and_charges(&shop).await?, (1, 1));
    Ok(())
}

#[tokio::test]
async fn g13_the_attempts_share_their_wait_with_the_inner_locks() -> Outcome {
    const INNER_WAIT: Duration = Duration::from_mins(40);
    const STEP: Duration = Duration::from_mins(1);

    let clock = TestClock::new();
    let shop = on_clock(&clock, INNER_WAIT).await?;
    let _holder = shop.locks.mutex("/wallets/1").acquire().await?;

    // Time passes quickly only while a call is in the queue, and slowly enough otherwise to end the pauses.
    let mut waited = Duration::ZERO;
    let pass_time = async {
        loop {
            let is_waiting = shop.locks.inspect("/wallets/1").await.unwrap().len() == 2;
            waited += if is_waiting { STEP } else { Duration::ZERO };
            clock.advance(if is_waiting { STEP } else { Duration::from_millis(5) });
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let result = tokio::select! {
        biased;
        result = soon("`Busy`", Box::pin(check_out(&shop))) => result,
        () = pass_time => unreachable!(),
    };

    assert_eq!(kind(&result.unwrap_err()), "busy");
    assert!(waited > INNER_WAIT && waited < 2 * INNER_WAIT, "{waited:?}");
    assert_eq!(runs_and_charges(&shop).await?, (4, 0));
    Ok(())
}
