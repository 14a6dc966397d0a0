//! `until_commit` with `once` needs PostgreSQL. The functions from `on_postgres` on are correct.
#![allow(unused_variables)]
use zklock::*;

#[zk_lock(path = "/a", until_commit = tx, once(name = "a"))]
async fn on_mysql(tx: &mut sqlx::MySqlConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", until_commit = tx, once(name = "a"))]
async fn on_sqlite(tx: &mut sqlx::SqliteTransaction<'_>) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", until_commit = tx, once(name = "a"))]
async fn on_postgres(tx: &mut sqlx::PgTransaction<'_>) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", until_commit = tx, once(name = "a"))]
async fn generic(tx: &mut impl SqlTransaction) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", until_commit = tx)]
async fn without_once(tx: &mut sqlx::MySqlConnection) -> Result<(), Error> {
    Ok(())
}

fn main() {}
