//! Only `ignore_transactions` releases a lock on return.
#![allow(unused_variables)]
use zklock::{sqlx::PgConnection, *};

#[zk_lock(path = "/a", until_commit = false)]
async fn negated(tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", until_commit = tx, ignore_transactions)]
async fn both(tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", ignore_transactions = false)]
async fn switched_off(tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

fn main() {}
