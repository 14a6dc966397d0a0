//! The learning of inner paths where it needs a database with several writers.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::Result;
use futures_util::{FutureExt as _, future::try_join_all};
use tokio::sync::Barrier;
use zklock::{Error, LockPath, Locks, TestClock, sqlx, zk_lock};
use zklock_fixtures::{PATIENCE, SOON, in_time};
use zklock_testkit::{Direction, Proxy};

use super::{
    Connection,
    checkout::{CART, Checkout, ORDER, SHORT_WAIT, STORES, Store, ignore_busy, kind},
    database,
};

impl Checkout {
    #[zk_lock(path = "/carts/1", locks = self.locks, retry = 1, transactional(isolation = "repeatable read"))]
    async fn on_snapshot(&self, items: u32, #[tx] tx: &mut Connection) -> Result<()> {
        sqlx::query("SELECT * FROM sales").execute(&mut *tx).await?;
        let run = self.sell(tx).await?;
        for item in 1..=items {
            if item == run {
                let rival = self.rival.mutex(format!("/items/{item}"));
                tokio::spawn(async move {
                    rival.transaction(async |_: &mut Connection| Ok::<_, Error>(())).await
                })
                .await??;
            }
            self.reserve(item, tx).await?;
        }
        Ok(())
    }

    #[zk_lock(path = "/carts/{first}", locks = locks, retry = 1, transactional(isolation = "read committed"))]
    async fn cross(
        &self,
        locks: &Locks,
        first: u32,
        both: &Barrier,
        #[tx] tx: &mut Connection,
    ) -> Result<()> {
        let run = self.sell(tx).await?;
        unnamed(locks, first, async {}).await?;
        if run <= 2 {
            both.wait().await;
        }
        unnamed(locks, 3 - first, async {}).await
    }

    #[zk_lock(path = "/orders/1", locks = self.locks, retry = 1, transactional(isolation = "read committed"))]
    async fn fenced(&self, body: &impl AsyncFn() -> Result<()>, #[tx] tx: &mut Connection) -> Result<()> {
        self.sell(tx).await?;
        body().await
    }

    #[zk_lock(path = "/orders/1", locks = self.locks, read, retry = 1, transactional(unfenced, isolation = "read committed"))]
    async fn reader(&self, #[tx] tx: &mut Connection) -> Result<()> {
        self.sell(tx).await?;
        unnamed(&self.locks, 1, async {}).await
    }

    /// Fails in its first run without waiting, and then waits for the same item.
    #[zk_lock(path = "/carts/1", locks = self.locks, retry = 1, wait = SHORT_WAIT, transactional)]
    async fn impatient(&self, #[tx] tx: &mut Connection) -> Result<()> {
        match self.sell(tx).await? {
            1 => self.keep_within(1, Duration::ZERO, tx).await,
            _ => self.keep(1, tx).await,
        }
    }

    /// Locks out of order, and commits even if the item stays taken.
    #[zk_lock(path = "/orders/1", locks = self.locks, retry = 1, wait = SHORT_WAIT, transactional)]
    async fn hurried(&self, #[tx] tx: &mut Connection) -> Result<()> {
        self.sell(tx).await?;
        ignore_busy(self.reserve(1, tx).await)
    }

    #[zk_lock(path = ["/items/0", "/items/1"], locks = self.locks, transactional)]
    async fn reserve_pair(&self, #[tx(join)] _tx: &mut Connection) -> Result<()> {
        Ok(())
    }

    #[zk_lock(path = LockPath::new(path), locks = self.locks, transactional(requires_new))]
    async fn separately(&self, path: &str, #[tx] _tx: &mut Connection) -> Result<()> {
        Ok(())
    }
}

#[zk_lock(path = "/items/{item}", locks = locks)]
async fn unnamed(locks: &Locks, item: u32, work: impl Future<Output = ()>) -> Result<()> {
    work.await;
    Ok(())
}

#[tokio::test]
async fn an_outdated_snapshot_teaches_a_path_and_uses_up_no_retry() -> Result<()> {
    for store in STORES {
        let shop = Checkout::open(store).await?;
        shop.on_snapshot(3).await?;
        assert_eq!(shop.runs_and_sales().await?, (4, 1), "{store:?}");
    }
    Ok(())
}

#[tokio::test]
async fn lessons_beyond_the_bound_use_up_the_retries() -> Result<()> {
    let shop = Checkout::open(Store::Memory).await?;
    shop.on_snapshot(10).await?;
    assert_eq!(shop.runs_and_sales().await?, (11, 1));
    assert!(zklock::is_retryable(&*shop.on_snapshot(11).await.unwrap_err()));
    assert_eq!(shop.runs_and_sales().await?, (11, 0));
    Ok(())
}

#[tokio::test]
async fn g10_calls_in_opposite_orders_both_commit() -> Result<()> {
    for store in STORES {
        let shop = Checkout::open(store).await?;
        for second in [&shop.locks, &shop.rival] {
            let both = Barrier::new(2);
            try_join_all([shop.cross(&shop.locks, 1, &both), shop.cross(second, 2, &both)]).await?;
            assert_eq!(shop.runs_and_sales().await?, (3, 2), "{store:?}");
        }
        assert!(!shop.outcomes_of("unnamed").iter().any(|outcome| outcome.ends_with("busy")), "{store:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_body_waits_out_of_order_in_a_moving_queue_unless_that_queue_is_long() -> Result<()> {
    wait_in_moving_queues("reserve", async |shop, tx| shop.reserve(1, tx).await).await
}

/// The list holds its first path meanwhile, so the queue of that path stands still.
#[tokio::test]
async fn a_list_stays_in_the_moving_queue_of_its_second_path() -> Result<()> {
    wait_in_moving_queues("reserve_pair", async |shop, tx| shop.reserve_pair(tx).await).await
}

/// Lets `inner`, which calls `function`, wait for item 1 in a short queue and in a long one.
async fn wait_in_moving_queues(
    function: &str,
    inner: impl AsyncFn(&Checkout, &mut Connection) -> Result<()>,
) -> Result<()> {
    let mut shop = Checkout::open(Store::Memory).await?;
    let clock = TestClock::new();
    let builder = Locks::builder("memory:").pool(shop.pool.clone()).test_clock(&clock);
    shop.locks = builder.default_timeout(PATIENCE).default_wait(PATIENCE).await?;
    shop.rival = shop.locks.clone();
    let body = async |_, tx: &mut Connection| inner(&shop, tx).await;

    // Only the first stop has to ask the server about its tables, which would take longer than the handovers below.
    shop.release_for("outer", shop.take(1).await?, shop.outer(ORDER, &body)).await?;
    assert_eq!(shop.runs_and_sales().await?, (2, 1));

    for (length, runs) in [(35, 1), (200, 2)] {
        let mut holder = shop.take(1).await?;
        let mut successors: Vec<_> = (0..length).map(|_| Box::pin(shop.take(1))).collect();
        for successor in &mut successors {
            assert!(successor.now_or_never().is_none());
        }

        // Both futures share a task, so the lock changes hands between any two polls of the call.
        let hand_over = async {
            shop.until_waiting(function, "/items/1", 1).await;
            for successor in successors {
                drop(holder);
                holder = successor.await?;
                clock.advance(Duration::from_millis(10));
                tokio::task::yield_now().await;
            }
            drop(holder);
            Ok(())
        };
        tokio::try_join!(biased; hand_over, Box::pin(shop.outer(ORDER, &body)))?;
        assert_eq!(shop.runs_and_sales().await?, (runs, 1), "behind {length} waiters");
    }
    Ok(())
}

/// A stop needs half of the inner `wait` for the next attempt. The outer call has that much when the inner call begins
/// to wait, but no longer when the queue has been polled.
#[tokio::test]
async fn a_body_is_not_stopped_once_its_inner_call_has_used_too_much_of_the_wait() -> Result<()> {
    // Out of order, a call waits for 0.75 to 0.9 of this time. After two polls, at most 500 ms of `SHORT_WAIT` are left.
    const INNER_WAIT: Duration = Duration::from_millis(1340);

    let shop = Checkout::with(Store::Memory, |builder| builder.default_wait(INNER_WAIT)).await?;
    let _taken = shop.take(1).await?;
    shop.hurried().await?;
    assert_eq!(shop.runs_and_sales().await?, (1, 1));
    Ok(())
}

#[tokio::test]
async fn inner_waiters_leave_half_of_the_pool_free() -> Result<()> {
    for store in STORES {
        let shop = Checkout::open(store).await?;
        let taken = shop.take(1).await?;
        let body = async |_, tx: &mut Connection| shop.reserve(1, tx).await;
        let carts: Vec<_> = (0..8).map(|cart| format!("/carts/{cart}")).collect();

        let unrelated = async {
            shop.until_waiting("outer", "/items/1", 6).await;
            shop.outer("/wallets/7", &async |_, _| Ok(())).await?;
            drop(taken);
            Ok(())
        };
        tokio::try_join!(
            try_join_all(carts.iter().map(|cart| shop.outer(cart, &body))),
            Box::pin(unrelated)
        )?;
        assert_eq!(shop.runs_and_sales().await?.1, 9, "{store:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_body_does_not_wait_out_of_order_for_a_transaction_of_the_application() -> Result<()> {
    let shop = Checkout::open(Store::Memory).await?;
    let mut open = shop.pool.begin().await?;
    shop.reserve(1, &mut open).await?;

    let body = async |_, tx: &mut Connection| shop.reserve(1, tx).await;
    let commit = async {
        zklock_fixtures::expect_that("the body is stopped", || !shop.outcomes_of("outer").is_empty()).await;
        Ok(open.commit().await?)
    };
    tokio::try_join!(Box::pin(shop.outer(ORDER, &body)), commit)?;
    assert_eq!(shop.runs_and_sales().await?, (2, 1));
    Ok(())
}

#[tokio::test]
async fn g13_later_attempts_do_not_wait_afresh_for_a_transaction_of_the_application() -> Result<()> {
    let shop = Checkout::open(Store::Memory).await?;
    let mut open = shop.pool.begin().await?;
    shop.reserve(1, &mut open).await?;

    // The inner call's own `wait` is longer than `SOON`.
    assert_eq!(kind(tokio::time::timeout(SOON, shop.impatient()).await?), "busy");
    Ok(open.rollback().await?)
}

#[tokio::test]
async fn g01_concurrent_inner_calls_take_turns_under_a_learned_path() -> Result<()> {
    let shop = Checkout::open(Store::Memory).await?;
    let is_in_use = AtomicBool::new(false);
    let work = async || {
        assert!(!is_in_use.swap(true, Ordering::Relaxed), "the lock has two holders");
        tokio::task::yield_now().await;
        is_in_use.store(false, Ordering::Relaxed);
    };
    let body = async || try_join_all((0..3).map(|_| unnamed(&shop.locks, 1, work()))).await.map(drop);
    shop.release_for("fenced", shop.take(1).await?, shop.fenced(&body)).await?;
    assert_eq!(shop.runs_and_sales().await?, (2, 1));
    Ok(())
}

#[tokio::test]
async fn g02_a_reader_takes_a_learned_path_exclusively_and_advances_its_fence_row() -> Result<()> {
    let shop = Checkout::open(Store::Database).await?;
    let mut older = shop.pool.begin_with(super::BEGIN_ON_SNAPSHOT).await?;
    sqlx::query("SELECT * FROM sales").execute(&mut *older).await?;

    shop.release_for("reader", shop.take(1).await?, shop.reader()).await?;
    let error = shop.reserve(1, &mut older).await.unwrap_err();
    assert!(zklock::is_retryable(&*error), "{error}");
    drop(older);
    assert_eq!(shop.runs_and_sales().await?, (2, 1));
    Ok(())
}

#[tokio::test]
async fn g12_a_body_is_not_stopped_after_another_transaction() -> Result<()> {
    let shop = Checkout::with(Store::Memory, |builder| builder.default_wait(SHORT_WAIT)).await?;
    let _taken = shop.take(1).await?;
    for is_own in [true, false] {
        let body = async |_, tx: &mut Connection| {
            if is_own {
                shop.separately("/audit").await?;
            } else {
                let mut other = shop.pool.begin().await?;
                shop.reserve(2, &mut other).await?;
                other.commit().await?;
            }
            ignore_busy(shop.reserve(1, tx).await)
        };
        shop.outer(ORDER, &body).await?;
        assert_eq!(shop.runs_and_sales().await?, (1, 1), "own: {is_own}");
    }
    Ok(())
}

#[tokio::test]
async fn a_learned_path_is_forgotten_if_another_transaction_in_the_body_needs_it() -> Result<()> {
    let shop = Checkout::open(Store::Memory).await?;
    for is_own in [true, false] {
        let body = async |run, tx: &mut Connection| {
            if run == 1 {
                shop.reserve(1, tx).await
            } else if is_own {
                shop.separately("/items/1").await
            } else {
                let mut other = shop.pool.begin().await?;
                shop.locks.mutex("/items/1").until_commit(&mut other).await?;
                Ok(other.commit().await?)
            }
        };
        shop.release_for("outer", shop.take(1).await?, shop.outer(ORDER, &body)).await?;
        assert_eq!(shop.runs_and_sales().await?, (3, 1), "own: {is_own}");
    }
    Ok(())
}

#[tokio::test]
async fn a_slow_store_does_not_stop_a_body_whose_inner_lock_is_free() -> Result<()> {
    let mut shop = Checkout::open(Store::Memory).await?;
    let (url, _database) = database().await?;
    let proxy = Proxy::start(&url).await?;
    let distant = Locks::builder(&proxy.url(&url)).pool(shop.pool.clone());
    shop.locks = distant.session_timeout(PATIENCE).default_timeout(PATIENCE).await?;
    proxy.delay(Duration::from_millis(60), Direction::Both);

    for path in [CART, ORDER] {
        in_time(shop.outer(path, &async |_, tx| shop.reserve(1, tx).await)).await?;
        assert_eq!(shop.runs_and_sales().await?, (1, 1), "{path}");
    }
    Ok(())
}
