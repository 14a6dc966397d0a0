//! A payment with synchronous diesel on PostgreSQL. It needs zklock's feature `diesel-2`.
//!
//! Every error of `debit` must roll the transaction back, as it does in `pay`. If `zklock::is_retryable(&*error)`
//! reports a conflict, you can call `pay` again. After a broken connection, only the same `key` makes a repeat safe.
//!
//! Run the transaction at READ COMMITTED. At a higher level, the snapshot precedes the wait, so most contended calls
//! fail with a conflict. Before version 17, PostgreSQL does not end a transaction that keeps sending statements, so
//! call `guard.check()?` in long loops.
//!
//! To keep zklock's tables out of `schema.rs`, put `filter = { except_tables = ["^zklock_"] }` under `[print_schema]`
//! in `diesel.toml`.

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
