#![allow(unused_variables)]
use zklock::{sqlx::PgConnection, *};

#[zk_lock(path = "/accounts/{account}", transactional, once = "{key}", same = "{cents}", keep = "30d")]
async fn pay(account: i64, key: &str, cents: u32, note: &str, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = ["/accounts/{from}", "/accounts/{to}"], transactional, once = "{from} {key}", name = "shop::transfer")]
async fn transfer(from: i64, to: i64, key: &str, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/orders/{order}", transactional, once)]
async fn ship(order: i64, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = lock.clone(), transactional, once = "{key}")]
async fn refund(lock: &LockPath, key: &str, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

fn main() {}
