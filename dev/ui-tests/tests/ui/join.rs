#![allow(unused_variables)]
use zklock::{
    Error,
    sqlx::{PgConnection, PgPool},
    zk_lock,
};

#[zk_lock(path = "/a")]
async fn not_transactional(#[tx(join)] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional(pool = pool))]
async fn two_sources(pool: &PgPool, #[tx(join)] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional)]
async fn misspelled(#[tx(joins)] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional)]
async fn by_value(#[tx(join)] tx: PgPool) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional, ignore_transactions)]
async fn released_early(#[tx(join)] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional, until_commit = tx)]
async fn kept_twice(#[tx(join)] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional, blocking, timeout = "1m")]
fn synchronous(#[tx(join)] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

// The callers get no follow-up errors.
async fn caller(pool: &PgPool) -> Result<(), Error> {
    not_transactional(pool).await?;
    two_sources(pool, pool).await?;
    misspelled(pool).await?;
    by_value(pool).await?;
    synchronous(pool)
}

fn main() {}
