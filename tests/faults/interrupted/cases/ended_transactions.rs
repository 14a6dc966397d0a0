//! Once a transaction has ended inside a joined call, none of the outer body's later writes commits, whatever the error
//! was.

use std::time::Duration;

use futures_util::future::try_join_all;
use zklock_fixtures::{
    Outcome,
    shop::{LONG, Then, insert},
    soon,
};

use super::{
    Connection, Shop,
    account::{Form, call_in, open_with_timeout},
    outer::in_transaction,
};

const BODY: &str = "INSERT INTO orders (id) VALUES (1)";

/// Runs `call` in a body that then ignores every error, and checks that none of that body's writes is committed.
async fn assert_commits_nothing(
    shop: &Shop,
    case: &str,
    call: impl AsyncFnOnce(&mut Connection) -> Outcome,
) -> Outcome {
    let mut called = Err("the body has not run".into());
    let body = async |tx: &mut Connection| {
        called = call(tx).await;
        for _ in 0..4 {
            drop(insert(tx, 2).await);
        }
        Ok(())
    };
    let result = soon("the outer call", Box::pin(in_transaction(shop, body))).await;

    assert!(result.is_err() && !shop.is_written(2).await?, "{case}: {result:?}");
    called
}

#[tokio::test]
async fn g12_no_write_commits_whatever_has_ended_the_transaction() -> Outcome {
    let endings = [
        // InnoDB does this if its table of locks is full, which takes too much data for a test.
        "ROLLBACK; SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1206",
        "ROLLBACK; ROLLBACK TO SAVEPOINT of_the_body",
        "ROLLBACK",
    ];
    let shop = open_with_timeout(LONG).await?;

    for form in [Form::Joined, Form::JoinedOnce] {
        for ending in endings {
            let case = format!("{form:?}, {ending}");
            let call = async |tx: &mut Connection| {
                let replaced = shop.proxy().replace_request(BODY, 1, ending);
                let result = call_in(&shop, form, tx, 1, Then::Fail).await;
                assert!(replaced.has_fired() && result.is_err(), "{case}: {result:?}");
                Ok(())
            };
            assert_commits_nothing(&shop, &case, call).await?;
        }
    }
    Ok(())
}

/// Only the rollback to the call's savepoint could show that the transaction has ended.
#[tokio::test]
async fn g12_no_write_commits_after_an_overrun_whose_rollback_is_interrupted() -> Outcome {
    let check = async |interruptions: u64| {
        let shop = open_with_timeout(Duration::from_secs(5)).await?;
        let case = format!("{interruptions} interruptions");
        let call = async |tx: &mut Connection| {
            let replaced = shop.proxy().replace_request(BODY, 1, "ROLLBACK");
            let interrupt = async {
                replaced.fired().await?;
                let rules = (1..=interruptions).map(|nth| shop.proxy().interrupt("SAVEPOINT", nth, 0));
                Outcome::Ok(rules.collect::<Vec<_>>())
            };

            let (result, rules) = tokio::join!(call_in(&shop, Form::Joined, tx, 1, Then::Await), interrupt);
            assert!(
                result.is_err() && rules?.iter().all(zklock_testkit::Rule::has_fired),
                "{case}: {result:?}"
            );
            Ok(())
        };
        assert_commits_nothing(&shop, &case, call).await
    };

    try_join_all([2, 10].map(check)).await.map(drop)
}
