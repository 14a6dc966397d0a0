use zklock::{Error, zk_lock};
use zklock_fixtures::{Outcome, Problem, shop::number};

use super::{
    Connection, Shop,
    outer::{in_transaction, rolled_back},
    payments::{insert_payment, open, pay},
};

#[zk_lock(
    path = "/joined/{account}",
    once(name = "pay_within", key = "{key}", skip(account)),
    locks = shop.locks,
    transactional
)]
async fn pay_within(
    shop: &Shop,
    account: i64,
    key: &str,
    #[tx(join)] tx: &mut Connection,
) -> Result<i64, Problem> {
    insert_payment(tx, key, 1).await
}

/// Pays, then calls itself with the same key until `depth` is 0.
#[zk_lock(
    path = "/nested/{depth}",
    once(name = "pay_inside", key = "{key}", skip(depth)),
    locks = shop.locks,
    transactional
)]
async fn pay_inside(
    shop: &Shop,
    depth: u32,
    key: &str,
    #[tx(join)] tx: &mut Connection,
) -> Result<(), Problem> {
    insert_payment(tx, key, 1).await?;
    if depth == 0 { Ok(()) } else { Box::pin(pay_inside(shop, depth - 1, key, tx)).await }
}

#[tokio::test]
async fn g14_a_joined_record_commits_or_rolls_back_with_the_outer_transaction() -> Outcome {
    let shop = open().await?;
    pay(&shop, 1, "a", 1).await?;
    let undone = rolled_back(&shop.locks, async |tx| {
        let undone = pay_within(&shop, 1, "key", &mut *tx).await?;
        assert_eq!(pay_within(&shop, 1, "key", &mut *tx).await?, undone);
        assert_eq!(number(tx, "SELECT count(*) FROM payments").await?, 2);
        Ok(undone)
    })
    .await?;

    let first = in_transaction(&shop.locks, async |tx| {
        let first = pay_within(&shop, 1, "key", &mut *tx).await?;
        let failed = pay_within(&shop, 1, "fails", tx).await;
        assert!(matches!(failed, Err(Problem::Own(_))), "{failed:?}");
        Ok(first)
    })
    .await?;
    assert_ne!(first, undone);

    assert_eq!(in_transaction(&shop.locks, async |tx| pay_within(&shop, 1, "key", tx).await).await?, first);
    assert_eq!(shop.count("payments").await?, 2);
    assert_eq!(shop.count("zklock_once").await?, 2);
    Ok(())
}

#[tokio::test]
async fn g14_a_call_that_joins_itself_is_refused() -> Outcome {
    let shop = open().await?;
    pay(&shop, 1, "a", 1).await?;
    in_transaction(&shop.locks, async |tx| {
        let refused = pay_inside(&shop, 1, "key", &mut *tx).await;
        let Err(Problem::Lock(error @ Error::Config { .. })) = refused else { panic!("{refused:?}") };
        assert!(error.to_string().contains("inside of itself"), "{error}");
        pay_inside(&shop, 0, "key", tx).await
    })
    .await?;
    assert_eq!(shop.count("payments").await?, 2);
    Ok(())
}
