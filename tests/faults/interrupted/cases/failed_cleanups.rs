//! Tests a call with `until_commit` and `once` that fails, and cannot clean up afterwards.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use zklock::{Error, may_have_committed, zk_lock};
use zklock_fixtures::{
    Outcome, Problem,
    shop::{LONG, Then, run},
    soon,
};

use super::{
    Connection, Shop,
    account::{Form, call_in, open_with_locks_in_database},
};

/// How long a failed call waits for each statement of its cleanup.
const WAIT_FOR_CLEANUP: Duration = Duration::from_secs(1);

/// The body deletes the record of its key, so zklock cannot store the result.
#[zk_lock(
    path = "/account",
    once(name = "pay_and_lose_record"),
    timeout = LONG,
    locks = shop.locks,
    until_commit = tx
)]
async fn pay_and_lose_record(shop: &Shop, tx: &mut Connection) -> Result<()> {
    Ok(run(tx, "INSERT INTO orders (id) VALUES (1); DELETE FROM zklock_once").await?)
}

async fn failed_call(shop: &Shop, tx: &mut Connection) -> Result<Error> {
    match soon("the call", Box::pin(pay_and_lose_record(shop, tx))).await {
        Ok(()) => bail!("the call has succeeded without its record"),
        Err(error) => error.downcast(),
    }
}

#[tokio::test]
async fn g12_a_rollback_without_a_reply_is_not_reported_as_done() -> Outcome {
    let shop = open_with_locks_in_database().await?;
    let mut outer = shop.pool.begin().await?;
    let rollback = shop.proxy().hold_request("ROLLBACK TO SAVEPOINT zklock_until_commit", 1);

    let error = failed_call(&shop, &mut outer).await?;
    rollback.fired().await?;
    assert!(matches!(error, Error::NotCommitted { rolled_back: false, .. }), "{error}");
    Ok(())
}

/// `NotCommitted` with `rolled_back` would tell the application that it may commit its other writes. PostgreSQL would
/// answer that COMMIT with a rollback, which sqlx reports as a success.
#[tokio::test]
async fn g12_an_interrupted_cleanup_does_not_invite_the_application_to_commit() -> Outcome {
    let shop = open_with_locks_in_database().await?;

    for _ in 0..20 {
        let mut outer = shop.pool.begin().await?;
        let release = shop.proxy().interrupt("RELEASE SAVEPOINT zklock_until_commit", 1, 0);
        let start = Instant::now();
        let error = failed_call(&shop, &mut outer).await?;
        shop.proxy().heal()?;

        // On a slow machine, the call may stop waiting before it sees the interruption.
        if release.has_fired() && may_have_committed(&error) {
            return Ok(());
        }
        assert!(start.elapsed() >= WAIT_FOR_CLEANUP, "{error}");
    }
    Err("no call has reported the interruption".into())
}

#[tokio::test]
async fn g12_a_claim_that_was_not_undone_is_reported() -> Outcome {
    let shop = Shop { timeout: Duration::from_secs(5), ..open_with_locks_in_database().await? };
    let mut outer = shop.pool.begin().await?;
    shop.proxy().interrupt("INSERT INTO zklock_once", 1, 0);
    let rollback = shop.proxy().hold_request("ROLLBACK TO SAVEPOINT zklock_until_commit", 1);

    let result = soon("the call", call_in(&shop, Form::UntilCommitOnce, &mut outer, 1, Then::Return)).await;
    assert!(rollback.has_fired(), "{result:?}");
    assert!(
        matches!(result, Err(Problem::Lock(Error::NotCommitted { rolled_back: false, .. }))),
        "{result:?}"
    );
    Ok(())
}
