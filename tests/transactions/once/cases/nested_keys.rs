//! Tests of a call whose key an enclosing call has claimed. The record of that key is visible but unfinished.

use zklock::{Error, zk_lock};
use zklock_fixtures::{Outcome, Problem};

use super::{
    Connection, Shop,
    outer::in_transaction,
    payments::{insert_payment, open, pay},
};

/// Pays, and then calls itself with the same key until `depth` is 0. The result is `()`, because an unfinished
/// record looks most like a stored result of that type.
#[zk_lock(
    path = "/nested/{depth}",
    once(name = "pay_joined", key = "{key}", skip(depth)),
    wait = "0s",
    locks = shop.locks,
    transactional
)]
async fn pay_joined(
    shop: &Shop,
    depth: u32,
    key: &str,
    #[tx(join)] tx: &mut Connection,
) -> Result<(), Problem> {
    insert_payment(tx, key, 1).await?;
    if depth == 0 { Ok(()) } else { Box::pin(pay_joined(shop, depth - 1, key, tx)).await }
}

#[tokio::test]
async fn g14_a_busy_call_does_not_replay_the_unfinished_call_around_it() -> Outcome {
    let shop = open().await?;
    pay(&shop, 1, "creates the tables", 1).await?;
    let _holder = shop.locks.mutex("/nested/0").acquire().await?;

    in_transaction(&shop.locks, async |tx| {
        let refused = pay_joined(&shop, 1, "key", tx).await;
        assert!(matches!(refused, Err(Problem::Lock(Error::Busy { .. }))), "{refused:?}");
        Ok(())
    })
    .await?;
    assert_eq!((shop.count("payments").await?, shop.count("zklock_once").await?), (1, 1));
    Ok(())
}
