//! The compiler recognizes a connection whose name the macro does not know.
#![allow(unused_variables)]
use zklock::{
    Error,
    sqlx::{MySqlConnection, PgConnection, Postgres, Transaction, pool::PoolConnection},
    zk_lock,
};

type Tx<'a> = Transaction<'a, Postgres>;
type Lent<'a> = Option<&'a mut MySqlConnection>;

#[zk_lock(path = "/a")]
async fn aliased(tx: &mut Tx<'_>, lent: Lent<'_>) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", blocking, timeout = "1m")]
fn synchronous(db: &mut Tx<'_>) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a")]
async fn wrapped(pooled: &mut PoolConnection<Postgres>) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional)]
async fn second(other: &mut Tx<'_>, #[tx(join)] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional, ignore_transactions)]
async fn declared(other: &mut Tx<'_>, #[tx(join)] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

fn main() {}
