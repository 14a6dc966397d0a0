//! `pool` takes only a name or a field.
#![allow(unused_variables)]
use zklock::{sqlx::PgConnection, *};

#[zk_lock(path = "/a", transactional(pool = tx))]
async fn itself(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional(pool = &mut *outer))]
async fn reborrowed(outer: &mut PgConnection, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional(pool = pool.clone()))]
async fn called(pool: sqlx::PgPool, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional(pool = &pools[0]))]
async fn indexed(pools: &[sqlx::PgPool], #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional(pool = { pool }))]
async fn block(pool: sqlx::PgPool, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[transactional(pool = state?.0)]
async fn tried(state: Result<(sqlx::PgPool,), Error>, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

fn main() {}
