//! Tests of a call that runs in its caller's transaction.

use zklock::{Error, zk_lock};
use zklock_fixtures::{Outcome, Problem, shop::run};

use super::{
    Connection, Shop,
    payments::{assert_spares_the_body, lock_error, open, stored},
};

#[zklock::transactional(isolation = "read committed", locks = shop.locks)]
async fn check_out(shop: &Shop, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
    Box::pin(pay_and_cut(shop, tx)).await
}

#[zk_lock(path = "/joined", timeout = "60s", locks = shop.locks, transactional)]
async fn pay_and_cut(shop: &Shop, #[tx(join)] tx: &mut Connection) -> Result<i64, Problem> {
    run(tx, "INSERT INTO payments VALUES ('joined')").await?;
    shop.proxy().cut();
    Ok(0)
}

pub(super) async fn check_a_lost_connection(url: &str) -> Outcome {
    let shop = open("memory:", url).await?;
    let error = lock_error(Box::pin(check_out(&shop)).await);
    assert!(matches!(error, Error::TransactionEnded { .. }), "{error:?}");
    assert_spares_the_body(&error);
    assert_eq!(stored(url, "joined").await?, 0);
    Ok(())
}
