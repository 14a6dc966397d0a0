//! A lock and a transaction must be in one attribute.
#![allow(unused_variables)]
use zklock::{sqlx::PgConnection, *};

#[zk_lock(path = "/a")]
#[transactional]
async fn lock_above(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[transactional(retry = 3)]
#[zklock::lock(path = "/a")]
async fn lock_below(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional)]
#[zklock::transactional]
async fn two_transactions(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

fn main() {}
