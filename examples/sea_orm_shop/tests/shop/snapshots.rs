//! The check for an old snapshot on MariaDB, in a locked function that joins its caller's `SeaOrmTx`.

use std::sync::Arc;

use sea_orm::{ActiveModelTrait, DbErr, EntityTrait, Set};
use sea_orm_shop::{Shop, account};
use zklock::{Error, SeaOrmTx, sqlx::MySql, zk_lock};

use crate::support::{ids, mariadb};

#[tokio::test]
async fn g02_a_call_that_is_handed_a_transaction_after_a_read_loses_no_update() {
    let shop = Arc::new(mariadb().await.0);
    shop.open_account(1, 1000).await.unwrap();

    let error = Box::pin(refund(&shop, true)).await.unwrap_err();
    let cause = Error::from_db_err(&error);
    let is_refused = matches!(cause, Some(Error::Database { .. }));
    assert!(is_refused && cause.is_some_and(Error::is_retryable), "{error}");
    assert_eq!(shop.balance(1).await, Ok(700));

    // The same read is allowed if no other holder has committed since the snapshot.
    Box::pin(refund(&shop, false)).await.unwrap();
    assert_eq!(shop.balance(1).await, Ok(705));
    shop.locks.close().await;
}

/// Takes a snapshot and then credits account 1. If `is_overtaken` is set, another transaction
/// charges 300 cents to that account in between.
#[zk_lock(path = "/orders/1", timeout = "60s", locks = shop.locks, transactional)]
async fn refund(
    shop: &Arc<Shop<MySql>>,
    is_overtaken: bool,
    #[tx] db: &mut SeaOrmTx<'_, MySql>,
) -> Result<(), DbErr> {
    assert_eq!(ids(&*db).await, [1]);
    if is_overtaken {
        let other = Arc::clone(shop);
        // Spawn the payment, so that it is outside this call chain and gets its own transaction.
        tokio::spawn(async move { Box::pin(other.pay(1, 300, "a")).await }).await.unwrap()?;
    }
    Box::pin(credit(shop, db)).await
}

/// Reads the balance of account 1 with a plain SELECT, and writes it back with 5 cents more.
#[zk_lock(path = "/accounts/1", timeout = "60s", locks = shop.locks, transactional(pool = outer))]
async fn credit(
    shop: &Shop<MySql>,
    outer: &mut SeaOrmTx<'_, MySql>,
    #[tx] db: &SeaOrmTx<'_, MySql>,
) -> Result<(), DbErr> {
    let balance = account::Entity::find_by_id(1_i64).one(db).await?.unwrap().balance;
    account::ActiveModel { id: Set(1), balance: Set(balance + 5) }.update(db).await?;
    Ok(())
}
