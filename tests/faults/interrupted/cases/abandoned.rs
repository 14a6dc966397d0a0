//! Tests of replies that a call abandons halfway, after which sqlx can lose its place in the stream of packets.

use std::{
    cell::Cell,
    future::pending,
    panic,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use futures_util::{FutureExt as _, TryStreamExt as _, future::try_join_all};
use tokio::{sync::Notify, task::coop::unconstrained};
use zklock::{Error, sqlx, zk_lock};
use zklock_fixtures::{
    Outcome, Problem,
    shop::{LONG, Then, number, run, write_and},
    soon,
};
use zklock_testkit::{Direction, Rule};

use super::{
    Connection, Shop,
    account::{open, open_with_timeout, own},
    checked_pool,
};

/// Without its header, one of these rows looks like a whole error packet: its first four bytes announce
/// 1,024 more, which start with 0xFF. Each later row then looks like an OK packet.
const MISLEADING_ROWS: &str = "WITH RECURSIVE n (i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < 40) \
    SELECT NULL, '', X'FF', REPEAT('x', 1020) FROM n";

/// Without its header, one of these rows announces more bytes than the server will send.
const ORDINARY_ROWS: &str = "SELECT REPEAT('x', 1020) UNION ALL SELECT REPEAT('y', 1020)";

/// A position inside the second row of both replies.
const INSIDE_SECOND_ROW: usize = 1700;

/// The place at which a body drops a query.
#[derive(Clone, Copy, Debug)]
enum Place {
    Prepare,
    Row(&'static str),
}

const PLACES: [Place; 3] = [Place::Prepare, Place::Row(MISLEADING_ROWS), Place::Row(ORDINARY_ROWS)];

/// Drops a query while sqlx waits at `place`. The rest of the reply arrives afterwards.
async fn abandon(shop: &Shop, tx: &mut Connection, place: Place) -> sqlx::Result<()> {
    let mut rows = match place {
        Place::Prepare => {
            shop.proxy().black_hole(Direction::ToClient);
            sqlx::query("SELECT id FROM orders WHERE id = ?").bind(1).fetch(tx)
        }
        Place::Row(query) => {
            shop.proxy().split_replies(INSIDE_SECOND_ROW, LONG);
            let mut rows = sqlx::query(query).fetch(tx);
            rows.try_next().await?;
            rows
        }
    };

    assert!(unconstrained(rows.try_next()).now_or_never().is_none());
    shop.proxy().heal().expect("the proxy has kept its port");
    Ok(())
}

/// Reads one row and fails. The rest of the reply stalls until the proxy is healed.
async fn decline_at_first_row(shop: &Shop, tx: &mut Connection) -> Result<(), Problem> {
    shop.proxy().split_replies(INSIDE_SECOND_ROW, LONG);
    sqlx::query(ORDINARY_ROWS).fetch_one(tx).await?;
    Err(Problem::Own("declined"))
}

async fn heal_after(shop: &Shop, rule: Rule) -> Outcome {
    rule.fired().await?;
    rule.release();
    Ok(shop.proxy().heal()?)
}

/// Checks that the pool's connection gets its own replies, the path is free, and entry 1 was rolled back.
async fn check_recovery(shop: &Shop) -> Outcome {
    assert_eq!(soon("a query", number(&mut *shop.pool.acquire().await?, "SELECT 77")).await?, 77);
    soon("the next call", own(shop, 2, Then::Return)).await?;
    assert!(shop.is_written(2).await? && !shop.is_written(1).await?);
    Ok(())
}

async fn hang_up_at(place: Place) -> Outcome {
    #[zk_lock(path = "/account", retry = 1, timeout = LONG, locks = shop.locks, transactional(pool = shop.pool))]
    async fn pay(
        shop: &Shop,
        place: Place,
        hang_up: &Notify,
        #[tx] tx: &mut Connection,
    ) -> Result<(), Problem> {
        write_and(tx, 1, Then::Return).await?;
        abandon(shop, tx, place).await?;
        hang_up.notify_one();
        pending().await
    }

    let shop = open().await?;
    let hang_up = Notify::new();
    tokio::select! {
        result = pay(&shop, place, &hang_up) => panic!("the call has returned {result:?}"),
        () = hang_up.notified() => {}
    }
    check_recovery(&shop).await
}

#[tokio::test]
async fn g05_a_hang_up_inside_a_row_leaves_a_usable_pool() -> Outcome {
    hang_up_at(Place::Row(ORDINARY_ROWS)).await?;
    hang_up_at(Place::Row(MISLEADING_ROWS)).await
}

#[tokio::test]
async fn g05_a_hang_up_during_a_prepare_causes_no_panic() -> Outcome {
    // The rollback runs on this thread, and the other tests do not.
    thread_local!(static HAS_PANICKED: Cell<bool> = const { Cell::new(false) });
    let previous = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        HAS_PANICKED.set(true);
        previous(panic);
    }));

    hang_up_at(Place::Prepare).await?;
    assert!(!HAS_PANICKED.get());
    Ok(())
}

#[tokio::test]
async fn g12_leftover_rows_do_not_prove_a_rollback() -> Outcome {
    #[zk_lock(path = "/account", timeout = shop.timeout, locks = shop.locks, transactional(pool = shop.pool))]
    async fn pay(shop: &Shop, #[tx] tx: &mut Connection) -> Result<(), Problem> {
        run(tx, "INSERT INTO orders (id) VALUES (3); COMMIT").await?;
        abandon(shop, tx, Place::Row(MISLEADING_ROWS)).await?;
        pending().await
    }

    let shop = open_with_timeout(Duration::from_secs(5)).await?;
    let result = pay(&shop).await;
    assert!(matches!(result, Err(Problem::Lock(Error::Overrun { rolled_back: false, .. }))), "{result:?}");
    check_recovery(&shop).await
}

#[tokio::test]
async fn g12_leftover_rows_do_not_prove_a_commit() -> Outcome {
    #[zk_lock(path = "/account", timeout = LONG, locks = shop.locks, transactional(pool = shop.pool))]
    async fn pay(shop: &Shop, #[tx] tx: &mut Connection) -> Result<(), Problem> {
        ignore_failures(shop, tx).await
    }

    #[zk_lock(
        path = "/account",
        once(name = "pay_once"),
        timeout = LONG,
        locks = shop.locks,
        transactional(pool = shop.pool)
    )]
    async fn pay_once(shop: &Shop, #[tx] tx: &mut Connection) -> Result<(), Problem> {
        ignore_failures(shop, tx).await
    }

    async fn ignore_failures(shop: &Shop, tx: &mut Connection) -> Result<(), Problem> {
        write_and(tx, 1, Then::Return).await?;
        abandon(shop, tx, Place::Row(MISLEADING_ROWS)).await?;
        run(tx, "DO 0").await.expect_err("the second row should pass for an error");
        Ok(())
    }

    for has_once in [false, true] {
        let shop = open().await?;
        let result = if has_once { pay_once(&shop).await } else { pay(&shop).await };
        assert!(matches!(result, Err(Problem::Lock(_))), "{result:?}");
        check_recovery(&shop).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_call_is_retried_although_its_unread_rows_arrive_late() -> Outcome {
    #[zk_lock(
        path = "/account", retry = 1, retry_if = is_declined, wait = LONG, timeout = LONG, locks = shop.locks,
        transactional(pool = shop.pool)
    )]
    async fn pay(shop: &Shop, attempts: &AtomicU32, #[tx] tx: &mut Connection) -> Result<(), Problem> {
        write_and(tx, 1, Then::Return).await?;
        if attempts.fetch_add(1, Ordering::Relaxed) == 0 {
            decline_at_first_row(shop, tx).await
        } else {
            Ok(())
        }
    }

    fn is_declined(problem: &Problem) -> bool {
        matches!(problem, Problem::Own(_))
    }

    let shop = open_with_timeout(LONG).await?;
    // This delay lengthens the limit of the cancellation, so that a slow machine stays within it.
    shop.proxy().delay(Duration::from_millis(50), Direction::Both);
    let cancellation = shop.proxy().hold_reply("KILL QUERY", 1);

    let attempts = AtomicU32::new(0);
    let (result, healed) = tokio::join!(pay(&shop, &attempts), heal_after(&shop, cancellation));
    healed?;
    result?;
    assert!(shop.is_written(1).await?);
    Ok(())
}

/// The joined call stops waiting inside a row, after which the outer call may be unable to read its own replies.
#[tokio::test]
async fn g12_a_commit_is_true_after_a_joined_call_whose_unread_rows_arrive_late() -> Outcome {
    #[zk_lock(path = "/account", timeout = shop.timeout, locks = shop.locks, transactional(pool = shop.pool))]
    async fn check_out(shop: &Shop, #[tx] tx: &mut Connection) -> Outcome {
        write_and(tx, 3, Then::Return).await?;
        let result = Box::pin(pay(shop, tx)).await;
        assert!(result.is_err());
        Ok(shop.proxy().heal()?)
    }

    #[zk_lock(path = "/account", locks = shop.locks, transactional)]
    async fn pay(shop: &Shop, #[tx(join)] tx: &mut Connection) -> Result<(), Problem> {
        write_and(tx, 1, Then::Return).await?;
        decline_at_first_row(shop, tx).await
    }

    let shop = open_with_timeout(Duration::from_secs(5)).await?;
    let result = soon("the call", Box::pin(check_out(&shop))).await;
    shop.proxy().heal()?;

    assert_eq!(result.is_ok(), shop.is_written(3).await?, "{result:?}");
    check_recovery(&Shop { timeout: LONG, ..shop }).await
}

#[tokio::test]
async fn the_manuals_pool_recovers_from_a_dropped_transaction() -> Outcome {
    #[zk_lock(path = "/account", timeout = LONG, locks = shop.locks)]
    async fn pay(shop: &Shop, place: Place) -> Result<(), Problem> {
        let mut tx = shop.pool.begin().await?;
        write_and(&mut *tx, 1, Then::Return).await?;
        abandon(shop, &mut tx, place).await?;
        Err(Problem::Own("declined"))
    }

    let check = async |place| {
        let mut shop = open().await?;
        let options = (*shop.pool.connect_options()).clone();
        shop.pool = checked_pool::pool_options().max_connections(1).connect_lazy_with(options);

        let result = pay(&shop, place).await;
        assert!(matches!(result, Err(Problem::Own(_))), "{place:?}: {result:?}");
        check_recovery(&shop).await?;

        // The hook must keep a healthy connection.
        let first = number(&mut *shop.pool.acquire().await?, "SELECT CONNECTION_ID()").await?;
        let second = number(&mut *shop.pool.acquire().await?, "SELECT CONNECTION_ID()").await?;
        assert_eq!(first, second);
        Outcome::Ok(())
    };
    try_join_all(PLACES.map(check)).await.map(drop)
}
