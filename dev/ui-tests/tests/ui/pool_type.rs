//! `pool` must name a pool, whatever its type is called.
#![allow(unused_variables)]
use zklock::{sqlx::PgConnection, *};

type Outer<'a> = &'a mut sqlx::PgTransaction<'static>;

#[zk_lock(path = "/a", transactional(pool = outer))]
async fn connection(outer: &mut PgConnection, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional(pool = outer))]
async fn aliased(outer: Outer<'_>, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional(pool = work.0))]
async fn field(work: &mut (sqlx::PgTransaction<'static>,), #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[transactional(pool = db, retry = 3, once(name = "a"))]
async fn generic(db: impl Source<'_, sqlx::Postgres>, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional(pool = pool))]
async fn other_database(pool: &sqlx::MySqlPool, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

fn main() {}
