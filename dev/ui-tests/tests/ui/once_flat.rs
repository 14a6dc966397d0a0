#![allow(unused_variables)]
use zklock::{sqlx::PgConnection, *};

#[zk_lock(path = "/accounts/{account}", transactional, once = "{key}", same = "{cents}")]
async fn pay(account: i64, key: &str, cents: u32, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/orders/{order}", transactional, once)]
async fn ship(order: i64, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

fn main() {}
