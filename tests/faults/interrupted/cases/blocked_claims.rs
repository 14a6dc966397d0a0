//! Tests a joined call whose claim of a `once` key waits for another transaction beyond its `timeout`.

use std::time::Duration;

use zklock::zk_lock;
use zklock_fixtures::{
    Outcome, Problem, pause,
    shop::{LONG, Then, insert, write_and},
    soon,
};

use super::{Connection, Shop, account::open, outer::in_transaction};

const SHORT: Duration = Duration::from_secs(3);

/// Calls with different paths share the key, so they meet at its record.
#[zk_lock(
    path = "/accounts/{id}",
    once(name = "pay", key = "{key}", skip(id, timeout, then)),
    timeout = timeout,
    locks = shop.locks,
    transactional
)]
async fn pay(
    shop: &Shop,
    key: &str,
    id: i64,
    timeout: Duration,
    then: Then,
    #[tx(join)] tx: &mut Connection,
) -> Result<(), Problem> {
    write_and(tx, id, then).await
}

#[tokio::test]
async fn g14_a_claim_that_outlasts_its_timeout_leaves_no_record() -> Outcome {
    let shop = open().await?;
    let (at, mut paused) = pause();
    let mut blocker = Box::pin(pay(&shop, "a", 1, LONG, Then::Pause(at), &shop.direct));
    tokio::select! {
        result = &mut blocker => panic!("{result:?}"),
        reached = paused.reached() => reached?,
    }

    let body = async |tx: &mut Connection| {
        insert(tx, 10).await?;
        let result = soon("the blocked call", Box::pin(pay(&shop, "a", 2, SHORT, Then::Return, tx))).await;
        assert!(matches!(result, Err(Problem::Lock(_))), "{result:?}");

        // The blocker rolls back, which lets an INSERT that is still waiting succeed.
        drop(blocker);
        Ok(())
    };
    Box::pin(in_transaction(&shop, body)).await?;

    assert!(shop.is_written(10).await? && !shop.is_written(2).await?);
    assert_eq!(shop.number("SELECT count(*) FROM zklock_once").await?, 0);
    Ok(())
}
