//! Tests that a check of zklock which is interrupted, or gets no reply, does not count as passed.

use std::time::Duration;

use zklock::{Error, zk_lock};
use zklock_fixtures::{
    Outcome, Problem,
    shop::{LONG, Then},
    soon,
};
use zklock_testkit::Request;

use super::{
    Connection, Shop,
    account::{open_with_timeout, own},
    outer::{in_transaction, lock_fence_row},
};

/// A failed check can leave the call waiting at the row until its `timeout`.
#[zk_lock(path = "/account", wait = "100ms", timeout = "1s", locks = shop.locks, transactional)]
async fn join(shop: &Shop, has_run: &mut bool, #[tx(join)] _tx: &mut Connection) -> Outcome {
    *has_run = true;
    Ok(())
}

/// The enclosing transaction keeps this lock, whose fence row a second connection checks.
#[zk_lock(path = "/account", wait = "100ms", timeout = "1s", locks = shop.locks)]
async fn lock_plainly(shop: &Shop, has_run: &mut bool) -> Outcome {
    *has_run = true;
    Ok(())
}

#[tokio::test]
async fn g03_no_interruption_lets_a_joined_call_run_beside_an_open_writer() -> Outcome {
    interrupt_beside_writer(async |shop, has_run, tx| Box::pin(join(shop, has_run, tx)).await).await
}

#[tokio::test]
async fn g03_no_interruption_lets_a_kept_plain_lock_run_beside_an_open_writer() -> Outcome {
    interrupt_beside_writer(async |shop, has_run, _| Box::pin(lock_plainly(shop, has_run)).await).await
}

/// Interrupts the requests of an inner `call` whose fence row is locked, and checks that its body never runs.
async fn interrupt_beside_writer(
    call: impl AsyncFn(&Shop, &mut bool, &mut Connection) -> Outcome,
) -> Outcome {
    let shop = open_with_timeout(LONG).await?;
    let _writer = lock_fence_row(&shop.direct, "/account").await?;

    // zklock repeats an interrupted check twice, so only a series of interruptions makes it give up.
    // A call that waits repeats its requests, so the first ones cover all kinds.
    for (request, length, last) in [(Request::Any, 1, 12), (Request::from("zklock_fence"), 4, 3)] {
        for nth in 1..=last {
            let mut has_run = false;
            let mut is_interrupted = false;
            let body = async |tx: &mut Connection| {
                let rules: Vec<_> =
                    (nth..nth + length).map(|nth| shop.proxy().interrupt(request.clone(), nth, 0)).collect();
                let result = call(&shop, &mut has_run, tx).await;
                is_interrupted = rules[0].has_fired();
                shop.proxy().heal()?;
                result
            };
            let result = soon("the call", Box::pin(in_transaction(&shop, body))).await;

            assert!(result.is_err() && !has_run, "{request:?} number {nth}: {result:?}");
            if !is_interrupted {
                assert!(nth > 1, "no request has matched {request:?}");
                break;
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn g07_no_commit_follows_a_check_that_outlasts_the_lock() -> Outcome {
    let shop = open_with_timeout(Duration::from_secs(5)).await?;
    let check = shop.proxy().hold_reply("RELEASE SAVEPOINT zklock_guard", 1);
    let commits = shop.proxy().count(Request::Commit);

    let result = soon("the call", own(&shop, 1, Then::Return)).await;
    assert!(check.has_fired());
    assert!(matches!(result, Err(Problem::Lock(Error::Overrun { .. }))), "{result:?}");
    assert_eq!((commits.seen(), shop.is_written(1).await?), (0, false));
    Ok(())
}

#[tokio::test]
async fn g12_no_commit_follows_an_interrupted_check() -> Outcome {
    let shop = open_with_timeout(LONG).await?;
    let check = shop.proxy().interrupt("RELEASE SAVEPOINT zklock_guard", 1, 0);

    let result = soon("the call", own(&shop, 1, Then::Return)).await;
    assert!(check.has_fired());
    let Err(Problem::Lock(error @ Error::NotCommitted { .. })) = result else { panic!("{result:?}") };
    assert!(!error.to_string().contains("the body ignored"), "{error}");
    assert!(!shop.is_written(1).await?);
    Ok(())
}
