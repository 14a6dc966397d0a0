//! Tests of a joined call that waits for a reply which MariaDB sends late or never.

use std::time::Duration;

use futures_util::future::try_join_all;
use zklock::{Error, sqlx::Connection as _};
use zklock_fixtures::{
    DropAt, Outcome, Problem, poll_times,
    shop::{LONG, Then, insert, number},
    soon, until,
};
use zklock_testkit::{Direction, Proxy, Rule};

use super::{
    Connection, Shop,
    account::{Form, call_in, open_with_timeout, own},
    outer::in_transaction,
};

const SHORT: Duration = Duration::from_secs(5);

/// Makes a request lose its reply, or a part of that reply.
type Fault = fn(&Proxy) -> Rule;

/// A withheld reply has the same effect as statements that the server has dropped.
#[tokio::test]
async fn g05_a_connection_without_its_reply_is_ended() -> Outcome {
    let cases: [(Form, Then, Fault); 4] = [
        (Form::Joined, Then::Return, |proxy| proxy.hold_reply("RELEASE SAVEPOINT", 1)),
        (Form::Joined, Then::Fail, |proxy| proxy.hold_reply("GET DIAGNOSTICS", 1)),
        (Form::JoinedOnce, Then::Return, |proxy| proxy.hold_reply("RELEASE SAVEPOINT _sqlx_savepoint_2", 1)),
        (Form::JoinedOnce, Then::Return, |proxy| proxy.hold_reply("ON DUPLICATE KEY UPDATE answer", 1)),
    ];
    try_join_all(cases.map(|(form, then, fault)| check_end_of_connection(form, then, fault))).await.map(drop)
}

#[tokio::test]
async fn g05_a_connection_is_ended_if_the_write_to_its_fence_row_is_cut_off() -> Outcome {
    let check = async |statements| {
        let fault = |proxy: &Proxy| proxy.truncate("UPDATE zklock_fence SET token", 1, statements);
        check_end_of_connection(Form::Joined, Then::Return, fault).await
    };
    try_join_all([1, 2].map(check)).await.map(drop)
}

/// Lets a joined call meet `fault`, and checks that the end of the outer call frees the path and the connection.
async fn check_end_of_connection(form: Form, then: Then, fault: impl Fn(&Proxy) -> Rule) -> Outcome {
    let shop = open_with_timeout(SHORT).await?;
    let mut started = None;
    let body = async |tx: &mut Connection| {
        started = Some((number(tx, "SELECT CONNECTION_ID()").await?, fault(shop.proxy())));
        Ok(call_in(&shop, form, tx, 1, then).await?)
    };
    let result = soon("the call", Box::pin(in_transaction(&shop, body))).await;

    let (id, rule) = started.ok_or("the body has not run")?;
    assert!(rule.has_fired() && result.is_err(), "{form:?}: {result:?}");
    let listed = format!("SELECT count(*) FROM information_schema.PROCESSLIST WHERE ID = {id}");
    until("the kill", async || shop.number(&listed).await.is_ok_and(|count| count == 0)).await?;

    let shop = Shop { timeout: LONG, ..shop };
    soon("the next call", own(&shop, 2, Then::Return)).await?;
    assert!(!shop.is_written(1).await?, "{form:?}");
    Ok(())
}

#[tokio::test]
async fn a_connection_whose_statement_is_still_running_stays_usable() -> Outcome {
    let shop = open_with_timeout(SHORT).await?;
    let mut blocker = shop.direct.begin().await?;
    insert(&mut *blocker, 1).await?;

    let body = async |tx: &mut Connection| {
        insert(tx, 2).await?;
        let result = call_in(&shop, Form::Joined, tx, 1, Then::Return).await;
        assert!(matches!(result, Err(Problem::Lock(Error::Overrun { .. }))), "{result:?}");
        Ok(blocker.rollback().await?)
    };
    Box::pin(in_transaction(&shop, body)).await?;

    assert!(shop.is_written(2).await? && !shop.is_written(1).await?);
    Ok(())
}

#[tokio::test]
async fn g05_a_dropped_once_call_does_not_hang_a_new_connection() -> Outcome {
    let shop = open_with_timeout(LONG).await?;
    // With this delay, no reply arrives during the poll that has sent its request.
    shop.proxy().delay(Duration::from_millis(2), Direction::Both);

    for polls in 1..1000 {
        let mut has_finished = false;
        let abandon = async |tx: &mut Connection| -> Outcome {
            tx.clear_cached_statements().await?;
            let call = call_in(&shop, Form::JoinedOnce, tx, 1, Then::Return);
            has_finished = poll_times(polls, DropAt::Once, call).await.is_some_and(|result| result.is_ok());
            Err("abandoned".into())
        };
        drop(soon("the rollback", Box::pin(in_transaction(&shop, abandon))).await);

        soon("the next statement", shop.run("DO 0")).await?;
        if has_finished {
            assert!(!shop.is_written(1).await?);
            return Ok(());
        }
    }
    Err("no call has succeeded".into())
}
