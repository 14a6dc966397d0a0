//! Which repeats get the stored result, with and without the lock, and how a replay is reported.

use std::time::Duration;

use axum::http::StatusCode;
use zklock::{Error, track_replay, zk_lock};
use zklock_fixtures::{Outcome, Problem, until};

use super::{
    Connection, Shop,
    payments::{insert_payment, open},
};

/// Returns `result`, which lets a test tell the first call's result from that of a second run.
#[zk_lock(
    path = "/payments/{key}",
    once(name = "pay", key = "{key}", same = "{cents}", skip(result), keep = "1h"),
    wait = "0s",
    locks = shop.locks,
    transactional
)]
async fn pay(
    shop: &Shop,
    key: &str,
    cents: i64,
    result: &str,
    #[tx] _tx: &mut Connection,
) -> Result<String, Problem> {
    Ok(result.to_owned())
}

fn is_busy<T>(result: &Result<T, Problem>) -> bool {
    matches!(result, Err(Problem::Lock(Error::Busy { .. })))
}

/// Calls `pay` until it is not busy. On an overloaded machine, the lookup of the record can time out.
async fn pay_when_answered(shop: &Shop, cents: i64) -> Outcome<(Result<String, Problem>, bool)> {
    let mut last = None;
    until("the record to be read", async || {
        !is_busy(&last.insert(track_replay(pay(shop, "k", cents, "second")).await).0)
    })
    .await?;
    Ok(last.ok_or("no call was made")?)
}

#[tokio::test]
async fn g14_a_repeat_of_a_finished_call_needs_no_lock() -> Outcome {
    let shop = open().await?;
    let held = shop.locks.mutex("/payments/k").acquire().await?;
    assert!(is_busy(&pay(&shop, "k", 5, "early").await), "there is no table yet");
    held.release().await?;
    let (first, is_replayed) = track_replay(pay(&shop, "k", 5, "first ä😀")).await;
    assert_eq!((first?.as_str(), is_replayed), ("first ä😀", false));

    let _held = shop.locks.all(["/payments/k", "/payments/new"]).acquire().await?;
    let (repeat, is_replayed) = pay_when_answered(&shop, 5).await?;
    assert_eq!((repeat?.as_str(), is_replayed), ("first ä😀", true));
    let (reused, is_replayed) = pay_when_answered(&shop, 6).await?;
    let Err(Problem::Lock(Error::KeyReused { key, .. })) = reused else { panic!("{reused:?}") };
    assert_eq!((key.as_str(), is_replayed), ("k", false));
    assert!(is_busy(&pay(&shop, "new", 5, "new").await));

    shop.run("UPDATE zklock_once SET expires_at = created_at").await?;
    assert!(is_busy(&pay(&shop, "k", 5, "expired").await));
    Ok(())
}

#[zk_lock(
    path = "/refunds",
    once(name = "refund_with_default_locks", skip(result)),
    wait = "0s",
    transactional
)]
async fn refund_with_default_locks(result: i64, #[tx] _tx: &mut Connection) -> Result<i64, Problem> {
    Ok(result)
}

#[tokio::test]
async fn g14_a_repeat_with_the_default_locks_needs_no_lock() -> Outcome {
    let shop = open().await?;
    let refund = async |result| shop.locks.scope(Box::pin(refund_with_default_locks(result))).await;
    assert_eq!(refund(1).await?, 1);

    let _held = shop.locks.mutex("/refunds").acquire().await?;
    until("the stored result", async || matches!(refund(2).await, Ok(1))).await
}

#[tokio::test]
async fn g14_a_stored_result_of_another_type_does_not_run_the_body_again() -> Outcome {
    let shop = open().await?;
    let once = || shop.locks.mutex("/payments/1").once("pay", "key");
    once().run(&shop.pool, async |_: &mut Connection| Ok::<_, Problem>("paid".to_owned())).await?;

    let repeat = once().run(&shop.pool, async |tx: &mut Connection| insert_payment(tx, "key", 1).await).await;
    let Err(Problem::Lock(error @ Error::Config { .. })) = repeat else { panic!("{repeat:?}") };
    assert!(error.to_string().contains("has committed, but its stored result cannot be read"), "{error}");
    assert!(error.may_have_committed() && !error.is_retryable(), "{error}");
    let (_, detail) = <(StatusCode, String)>::from(error);
    assert!(detail.contains("has already taken effect"), "{detail}");
    assert_eq!((shop.count("payments").await?, shop.count("zklock_once").await?), (0, 1));
    Ok(())
}

#[tokio::test]
async fn g14_a_repeat_is_busy_only_until_the_first_call_has_committed() -> Outcome {
    let shop = open().await?;
    super::payments::pay(&shop, 1, "creates the tables", 1).await?;
    let call = || shop.locks.mutex("/jobs/1").wait(Duration::ZERO).once("job", "key");
    let repeat = async || call().run(&shop.pool, async |_: &mut Connection| Ok::<_, Problem>(2)).await;
    let (started, has_started) = tokio::sync::oneshot::channel();
    let (finish, may_finish) = tokio::sync::oneshot::channel::<()>();
    let first = call().run(&shop.pool, async |_: &mut Connection| {
        let _ = started.send(());
        let _ = may_finish.await;
        Ok::<_, Problem>(1)
    });
    let (first, during) = tokio::join!(first, async {
        let _finish = finish;
        let _ = has_started.await;
        repeat().await
    });
    assert!(first? == 1 && is_busy(&during), "{during:?}");
    let _held = shop.locks.mutex("/jobs/1").acquire().await?;
    until("the stored result", async || matches!(repeat().await, Ok(1))).await
}

#[tokio::test]
async fn only_the_replay_of_the_outermost_call_is_reported() -> Outcome {
    let shop = open().await?;
    let inner = || shop.locks.mutex("/inner").once("inner", "key");
    let body = async |_: &mut Connection| Ok::<_, Problem>(());
    inner().run(&shop.pool, body).await?;
    for expected in [false, true] {
        let outer = shop.locks.all(["/outer", "/inner"]).once("outer", "key").run(
            &shop.pool,
            async |tx: &mut Connection| {
                let (result, is_replayed) = track_replay(inner().run(tx, body)).await;
                assert!(is_replayed);
                result
            },
        );
        let (result, is_replayed) = Box::pin(track_replay(outer)).await;
        result?;
        assert_eq!(is_replayed, expected);
    }
    Ok(())
}
