//! The payment of `docs/guides/blocking.md`.

use diesel::{
    prelude::*,
    r2d2::{ConnectionManager, Pool},
};
use zklock::zk_lock;

diesel::table! { accounts { id -> BigInt, balance -> BigInt } }

#[zk_lock(
    path = "/accounts/{id}",
    timeout = "30s",
    until_commit = conn,
    once(name = "debit", key = "{id} {key}", same = "{amount}"),
    blocking
)]
fn debit(conn: &mut PgConnection, id: i64, amount: u32, key: &str) -> anyhow::Result<i64> {
    let amount = i64::from(amount);
    let account = accounts::table.find(id);
    let balance: i64 = account.select(accounts::balance).first(conn)?;
    anyhow::ensure!(balance >= amount, "insufficient funds");
    diesel::update(account).set(accounts::balance.eq(balance - amount)).execute(conn)?;
    Ok(balance - amount)
}

pub(crate) type Db = Pool<ConnectionManager<PgConnection>>;

pub(crate) fn pay(db: &Db, id: i64, amount: u32, key: &str) -> anyhow::Result<i64> {
    db.get()?.transaction(|conn| debit(conn, id, amount, key))
}
