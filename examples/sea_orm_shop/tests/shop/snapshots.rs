//! On MariaDB, a locked function joins its caller's `SeaOrmTx` only at READ COMMITTED.

use std::sync::Arc;

use sea_orm::{ActiveModelTrait, DbErr, EntityTrait, Set};
use sea_orm_shop::{Shop, account};
use zklock::{Error, SeaOrmTx, sqlx::MySql, zk_lock};

use crate::support::{ids, mariadb};

#[tokio::test]
async fn g04_a_call_that_is_handed_a_transaction_after_a_read_loses_no_update() {
    let shop = Arc::new(mariadb().await.0);
    shop.open_account(1, 1000).await.unwrap();

    let error = Box::pin(refund_with_snapshot(&shop)).await.unwrap_err();
    assert!(matches!(Error::from_db_err(&error), Some(Error::Config { .. })), "{error}");
    assert!(error.to_string().contains("above READ COMMITTED"), "{error}");
    assert_eq!(shop.balance(1).await, Ok(700));

    Box::pin(refund_at_read_committed(&shop)).await.unwrap();
    assert_eq!(shop.balance(1).await, Ok(405));
    shop.locks.close().await;
}

#[zklock::transactional(timeout = "60s", locks = shop.locks)]
async fn refund_with_snapshot(
    shop: &Arc<Shop<MySql>>,
    #[tx] db: &mut SeaOrmTx<'_, MySql>,
) -> Result<(), DbErr> {
    refund(shop, "a", db).await
}

#[zklock::transactional(isolation = "read committed", timeout = "60s", locks = shop.locks)]
async fn refund_at_read_committed(
    shop: &Arc<Shop<MySql>>,
    #[tx] db: &mut SeaOrmTx<'_, MySql>,
) -> Result<(), DbErr> {
    refund(shop, "b", db).await
}

/// Reads the accounts and then credits account 1. In between, another transaction charges 300 cents to that
/// account, with the idempotency key `key`.
async fn refund(
    shop: &Arc<Shop<MySql>>,
    key: &'static str,
    db: &mut SeaOrmTx<'_, MySql>,
) -> Result<(), DbErr> {
    assert_eq!(ids(&*db).await, [1]);

    // Spawn the payment, so that it is outside this call chain and gets its own transaction.
    let other = Arc::clone(shop);
    tokio::spawn(async move { Box::pin(other.pay(1, 300, key)).await }).await.unwrap()?;

    Box::pin(credit(shop, db)).await
}

/// Reads the balance of account 1 with a plain SELECT, and writes it back with 5 cents more.
#[zk_lock(path = "/accounts/1", timeout = "60s", locks = shop.locks, transactional)]
async fn credit(shop: &Shop<MySql>, #[tx(join)] db: &SeaOrmTx<'_, MySql>) -> Result<(), DbErr> {
    let balance = account::Entity::find_by_id(1_i64).one(db).await?.unwrap().balance;
    account::ActiveModel { id: Set(1), balance: Set(balance + 5) }.update(db).await?;
    Ok(())
}
