//! Which repeats get the stored result, with and without the lock, and how a replay is reported.

use std::time::Duration;

use axum::http::StatusCode;
use zklock::{Error, track_replay, zk_lock};
use zklock_fixtures::{Outcome, Problem, log, until};

use super::{Connection, bank::Bank};

/// Returns `result`, which lets a test tell the first call's result from that of a second run.
#[zk_lock(path = "/payments/{key}", once, same = "{cents}", keep = "1h", wait = "0s", locks = bank.locks, transactional)]
async fn pay(
    bank: &Bank,
    key: &str,
    cents: i64,
    result: &str,
    #[tx] _tx: &mut Connection,
) -> Result<String, Problem> {
    Ok(result.to_owned())
}

#[zk_lock(path = "/orders/{id}", once = "{key}", locks = bank.locks, transactional)]
async fn ship(bank: &Bank, id: i64, key: &str, #[tx] _tx: &mut Connection) -> Result<i64, Problem> {
    Ok(1)
}

#[zk_lock(path = "/orders/{id}", once = "{key}", name = "shop::ship", locks = bank.locks, transactional)]
async fn dispatch(bank: &Bank, id: i64, key: &str, #[tx] _tx: &mut Connection) -> Result<i64, Problem> {
    Ok(2)
}

#[zk_lock(path = ["/a/{from}", "/a/{to}"], once = "{key}", locks = bank.locks, transactional(pool = bank.pool))]
async fn transfer(
    bank: &Bank,
    key: &str,
    from: i64,
    to: i64,
    #[tx] _tx: &mut Connection,
) -> Result<i64, Problem> {
    Ok(to)
}

fn is_busy<T>(result: &Result<T, Problem>) -> bool {
    matches!(result, Err(Problem::Lock(Error::Busy { .. })))
}

/// Calls `pay` until it is not busy. On an overloaded machine, the lookup of the record can time out.
async fn pay_when_answered(bank: &Bank, cents: i64) -> Outcome<(Result<String, Problem>, bool)> {
    let mut last = None;
    until("the record to be read", async || {
        !is_busy(&last.insert(track_replay(pay(bank, "k", cents, "second")).await).0)
    })
    .await?;
    Ok(last.ok_or("no call was made")?)
}

#[tokio::test]
async fn g14_a_repeat_of_a_finished_call_needs_no_lock() -> Outcome {
    let bank = Bank::open().await?;
    let held = bank.locks.mutex("/payments/k").acquire().await?;
    assert!(is_busy(&pay(&bank, "k", 5, "early").await), "there is no table yet");
    held.release().await?;
    let (first, is_replayed) = track_replay(pay(&bank, "k", 5, "first ä😀")).await;
    assert_eq!((first?.as_str(), is_replayed), ("first ä😀", false));

    let _held = bank.locks.all(["/payments/k", "/payments/new"]).acquire().await?;
    let (repeat, is_replayed) = pay_when_answered(&bank, 5).await?;
    assert_eq!((repeat?.as_str(), is_replayed), ("first ä😀", true));
    let (reused, is_replayed) = pay_when_answered(&bank, 6).await?;
    let Err(Problem::Lock(Error::KeyReused { key, .. })) = reused else { panic!("{reused:?}") };
    assert_eq!((key.as_str(), is_replayed), ("/payments/k", false));
    assert!(is_busy(&pay(&bank, "new", 5, "new").await));

    bank.run("UPDATE zklock_once SET expires_at = created_at").await?;
    assert!(is_busy(&pay(&bank, "k", 5, "expired").await));
    Ok(())
}

#[zk_lock(path = "/refunds", once, wait = "0s", transactional)]
async fn refund_with_default_locks(result: i64, #[tx] _tx: &mut Connection) -> Result<i64, Problem> {
    Ok(result)
}

#[tokio::test]
async fn g14_a_repeat_with_the_default_locks_needs_no_lock() -> Outcome {
    let bank = Bank::open().await?;
    let refund = async |result| bank.locks.scope(Box::pin(refund_with_default_locks(result))).await;
    assert_eq!(refund(1).await?, 1);

    let _held = bank.locks.mutex("/refunds").acquire().await?;
    until("the stored result", async || matches!(refund(2).await, Ok(1))).await
}

#[tokio::test]
async fn g14_a_stored_result_of_another_type_does_not_run_the_body_again() -> Outcome {
    let bank = Bank::open().await?;
    let once = || bank.locks.mutex("/payments/1").once("pay", "key");
    once().run(&bank.pool, async |_: &mut Connection| Ok::<_, Problem>("paid".to_owned())).await?;

    let repeat =
        once().run(&bank.pool, async |tx: &mut Connection| super::bank::pay(tx, "key", 1).await).await;
    let Err(Problem::Lock(error @ Error::Config { .. })) = repeat else { panic!("{repeat:?}") };
    assert!(error.to_string().contains("has committed, but its stored result cannot be read"), "{error}");
    assert!(error.may_have_committed() && !error.is_retryable(), "{error}");
    let (_, detail) = <(StatusCode, String)>::from(error);
    assert!(detail.contains("has already taken effect"), "{detail}");
    assert_eq!((bank.count("payments").await?, bank.count("zklock_once").await?), (0, 1));
    Ok(())
}

#[tokio::test]
async fn g14_a_repeat_is_busy_only_until_the_first_call_has_committed() -> Outcome {
    let bank = Bank::open().await?;
    bank.pay(1, "creates the tables", 1).await?;
    let call = || bank.locks.mutex("/jobs/1").wait(Duration::ZERO).once("job", "key");
    let repeat = async || call().run(&bank.pool, async |_: &mut Connection| Ok::<_, Problem>(2)).await;
    let (started, has_started) = tokio::sync::oneshot::channel();
    let (finish, may_finish) = tokio::sync::oneshot::channel::<()>();
    let first = call().run(&bank.pool, async |_: &mut Connection| {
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
    let _held = bank.locks.mutex("/jobs/1").acquire().await?;
    until("the stored result", async || matches!(repeat().await, Ok(1))).await
}

#[tokio::test]
async fn g14_a_name_replaces_only_the_stored_function_name() -> Outcome {
    let bank = Bank::open().await?;
    let by_hand = |key: &str, name: &str| bank.locks.mutex("/orders/1").once("/orders/{}", key).name(name);
    let body = async |_: &mut Connection| Ok::<_, Problem>(3);

    // Records that were written under a function's own path are found with that path as the name.
    assert_eq!(ship(&bank, 1, "old").await?, 1);
    assert_eq!(by_hand("old", concat!(module_path!(), "::ship")).run(&bank.pool, body).await?, 1);
    let refused = dispatch(&bank, 1, "old").await;
    assert!(matches!(refused, Err(Problem::Lock(Error::KeyReused { .. }))), "{refused:?}");

    assert_eq!(dispatch(&bank, 1, "new").await?, 2);
    assert_eq!(by_hand("new", "shop::ship").run(&bank.pool, body).await?, 2);
    bank.run("UPDATE zklock_once SET function_name = 'shop::ship'").await?;
    assert_eq!(dispatch(&bank, 1, "old").await?, 1);

    let unnamed = by_hand("other", " ").run(&bank.pool, body).await;
    assert!(matches!(unnamed, Err(Problem::Lock(Error::Config { .. }))), "{unnamed:?}");
    Ok(())
}

#[tokio::test]
async fn only_the_replay_of_the_outermost_call_is_reported() -> Outcome {
    let bank = Bank::open().await?;
    let inner = || bank.locks.mutex("/inner").once("inner", "key");
    let body = async |_: &mut Connection| Ok::<_, Problem>(());
    inner().run(&bank.pool, body).await?;
    for expected in [false, true] {
        let outer =
            bank.locks.mutex("/outer").once("outer", "key").run(&bank.pool, async |tx: &mut Connection| {
                let (result, is_replayed) = track_replay(inner().run(tx, body)).await;
                assert!(is_replayed);
                result
            });
        let (result, is_replayed) = Box::pin(track_replay(outer)).await;
        result?;
        assert_eq!(is_replayed, expected);
    }
    Ok(())
}

#[tokio::test]
async fn g14_a_repeat_with_another_list_of_paths_is_logged() -> Outcome {
    log::start();
    let bank = Bank::open().await?;
    let key = uuid::Uuid::new_v4().to_string();
    let warnings = || log::lines_with(&[&key, "another path"]).len();
    assert_eq!(transfer(&bank, &key, 1, 2).await?, 2);
    assert_eq!((transfer(&bank, &key, 1, 2).await?, warnings()), (2, 0));
    assert_eq!((transfer(&bank, &key, 1, 3).await?, warnings()), (2, 1));
    // Older releases store only the first path, which is no reason for a warning.
    bank.run("UPDATE zklock_once SET path = '/a/1'").await?;
    assert_eq!((transfer(&bank, &key, 1, 2).await?, warnings()), (2, 1));
    Ok(())
}
