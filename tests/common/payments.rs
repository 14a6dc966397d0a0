//! A shop that makes payments with idempotency keys.
//!
//! This file is compiled once for each database. `zklock_fixtures::payments` supplies `create` and `pool`.

#![allow(dead_code, reason = "each executable uses only some of these helpers")]

use std::sync::atomic::{AtomicI64, Ordering};

use zklock::{
    Locks,
    sqlx::{self, AssertSqlSafe},
    zk_lock,
};
use zklock_fixtures::{Outcome, Problem};

use super::{Connection, Shop, create, pool};

/// Opens one instance of a payment service on a new database. Each instance has its own in-memory locks, so only
/// the database can prevent a duplicate payment.
pub(super) async fn open() -> Outcome<Shop> {
    let shop = open_at(&create().await?).await?;
    shop.run("CREATE TABLE payments (name VARCHAR(100) NOT NULL, amount BIGINT NOT NULL)").await?;
    Ok(shop)
}

/// Opens another instance on the database at `url`.
pub(super) async fn open_at(url: &str) -> Outcome<Shop> {
    let pool = pool(url, 4).await?;
    let locks = Locks::builder("memory:").default_timeout(None).default_wait(None).pool(pool.clone());
    Ok(Shop::at(url, locks.connect().await?, pool)?)
}

/// Pays once for each `key`, and returns the number of the payment.
#[zk_lock(
    path = "/accounts/{account}",
    once(name = "pay", key = "{key}", same = "{amount}", skip(account)),
    locks = shop.locks,
    transactional
)]
pub(super) async fn pay(
    shop: &Shop,
    account: i64,
    key: &str,
    amount: i64,
    #[tx] tx: &mut Connection,
) -> Result<i64, Problem> {
    insert_payment(tx, key, amount).await
}

#[zk_lock(
    path = "/accounts/{account}",
    once(name = "pay", key = "{key}", skip(account)),
    locks = shop.locks,
    transactional(unfenced)
)]
pub(super) async fn pay_unfenced(
    shop: &Shop,
    account: i64,
    key: &str,
    #[tx] tx: &mut Connection,
) -> Result<i64, Problem> {
    insert_payment(tx, key, 1).await
}

/// Inserts a payment and returns a number that is unique to this call.
pub(super) async fn insert_payment(tx: &mut Connection, key: &str, amount: i64) -> Result<i64, Problem> {
    static NUMBERS: AtomicI64 = AtomicI64::new(1);
    if key == "fails" {
        return Err(Problem::Own("the body failed"));
    }
    let text = format!("INSERT INTO payments (name, amount) VALUES ('a payment', {amount})");
    sqlx::query(AssertSqlSafe(text)).execute(&mut *tx).await?;
    Ok(NUMBERS.fetch_add(1, Ordering::Relaxed))
}
