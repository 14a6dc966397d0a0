//! Tests of joined calls whose replies a proxy holds back.

use zklock::{Error, sqlx, zk_lock};
use zklock_fixtures::{
    Outcome, Problem,
    shop::{Then, insert_by},
    soon,
};
use zklock_testkit::{Request, Rule};

use super::{
    Connection, Shop,
    joining::{take, take_within_a_call},
    writers::{shop_behind_a_proxy, write},
};

/// Has a short `timeout`, which a test lets elapse.
#[zk_lock(path = "/goods/1", timeout = "6s", locks = shop.locks, transactional(unfenced))]
async fn take_briefly(shop: &Shop, #[tx(join)] tx: &mut Connection) -> Result<(), Problem> {
    insert_by(tx, 1, 1).await?;
    Ok(())
}

/// The joined call overruns after the database has released its savepoint, but before that reply
/// arrives. The outer body ignores the error.
#[zk_lock(path = "/order", timeout = "60s", locks = shop.locks, transactional)]
async fn ignore_joined_error(shop: &Shop, answer: Rule, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    let joined = take_briefly(shop, &mut *tx).await;
    assert!(matches!(joined, Err(Problem::Lock(Error::Overrun { rolled_back: false, .. }))), "{joined:?}");
    answer.release();
    let _ = sqlx::query("SELECT 1").execute(tx).await;
    Ok(())
}

#[tokio::test]
async fn g07_a_lock_that_expires_while_its_call_joins_prevents_the_outer_commit() -> Outcome {
    let (shop, proxy) = shop_behind_a_proxy().await?;
    let result =
        soon("a refusal", ignore_joined_error(&shop, proxy.hold_reply("RELEASE SAVEPOINT", 1))).await;
    assert!(matches!(result, Err(Problem::Lock(_))), "{result:?}");
    assert_eq!(shop.writer(1).await?, None);
    soon("a clean pool", shop.pool_is_usable()).await
}

#[zk_lock(path = "/order", timeout = "none", locks = shop.locks, transactional)]
async fn commit_joined_call(shop: &Shop, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    take_within_a_call(shop, tx, 1, 1).await?;
    Ok(())
}

/// The reply to COMMIT is held back, so zklock cannot know whether the joined call's lock is still
/// needed. `close` must return anyway.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g13_close_returns_while_the_commit_of_a_joined_call_has_no_reply() -> Outcome {
    let (shop, proxy) = shop_behind_a_proxy().await?;
    let held = proxy.hold_reply(Request::Commit, 1);
    let call = tokio::spawn({
        let shop = shop.clone();
        async move { commit_joined_call(&shop).await }
    });
    held.fired().await?;
    soon("closing without the answer", shop.locks.close()).await;
    held.release();
    soon("the answer", call).await?.map_err(|problem| format!("{problem:?}"))?;
    soon("a clean pool", shop.pool_is_usable()).await
}

/// sqlx increments its transaction depth before the SAVEPOINT is answered. If the dropped call left
/// the depth too high, the caller's COMMIT would only release a savepoint.
#[tokio::test]
async fn g12_a_callers_transaction_commits_after_a_joining_call_was_dropped() -> Outcome {
    let (shop, proxy) = shop_behind_a_proxy().await?;
    soon("a call", write(&shop, 1, 1, Then::Return)).await?;

    let body = async |outer: &mut Connection| {
        insert_by(outer, 2, 1).await?;
        let answer = proxy.hold_reply("SAVEPOINT _sqlx_savepoint_1", 1);
        tokio::select! {
            result = take(&shop, outer, 1, 3) => panic!("without its savepoint: {result:?}"),
            fired = answer.fired() => fired?,
        }
        answer.release();
        Outcome::Ok(())
    };
    soon("the commit", shop.locks.transaction(body)).await?;

    assert_eq!(shop.writer(2).await?, Some(1), "the commit said `Ok`, and nothing is committed");
    assert_eq!(shop.writer(3).await?, None);
    soon("a clean pool", shop.pool_is_usable()).await
}

zklock_fixtures::also_with_locks_in_database! {
    g07_a_lock_that_expires_while_its_call_joins_prevents_the_outer_commit
    g13_close_returns_while_the_commit_of_a_joined_call_has_no_reply
    g12_a_callers_transaction_commits_after_a_joining_call_was_dropped
}
