//! Tests a joined `once` call that finds its stored result while an open transaction has its fence row.

use zklock_fixtures::{
    Outcome,
    shop::{Then, insert, run},
    soon, until,
};
use zklock_testkit::Request;

use super::{
    Connection,
    account::{Form, call_in, open},
    outer::{in_transaction, lock_fence_row},
};

/// To its caller, this procedure looks like a statement that InnoDB has chosen as the victim of a deadlock.
const LOSE_DEADLOCK: &str = "CREATE PROCEDURE lose_deadlock() \
    BEGIN ROLLBACK; SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213; END";

#[tokio::test]
async fn g12_a_stored_result_does_not_hide_that_the_transaction_has_ended() -> Outcome {
    let shop = open().await?;
    run(&mut *shop.direct.acquire().await?, LOSE_DEADLOCK).await?;
    let pay = async |tx: &mut Connection| Ok(call_in(&shop, Form::JoinedOnce, tx, 0, Then::Return).await?);
    Box::pin(in_transaction(&shop, pay)).await?;
    let _writer = lock_fence_row(&shop.direct, "/account").await?;

    // On a slow machine, the lookup of the stored result can time out.
    until("the stored result", async || Box::pin(in_transaction(&shop, pay)).await.is_ok()).await?;

    for nth in 1.. {
        let debit = -i64::try_from(nth)?;
        let mut has_deadlocked = false;
        let body = async |tx: &mut Connection| {
            insert(tx, debit).await?;
            let deadlock = shop.proxy().replace_request(Request::Any, nth, "CALL lose_deadlock()");
            let result = pay(tx).await;
            has_deadlocked = deadlock.has_fired();
            shop.proxy().heal()?;
            result
        };
        let result = soon("the repeat", Box::pin(in_transaction(&shop, body))).await;

        assert_eq!(result.is_ok(), shop.is_written(debit).await?, "request {nth}: {result:?}");
        if !has_deadlocked {
            assert!(nth > 2, "the call has ended before request {nth}: {result:?}");
            break;
        }
    }
    Ok(())
}
