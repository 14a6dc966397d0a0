//! A function that takes a connection must say how long its lock lasts.
#![allow(unused_variables)]
use zklock::{
    Error,
    sqlx::{Acquire, PgConnection, PgExecutor, Postgres, Transaction},
    zk_lock,
};

#[zk_lock(path = "/accounts/{id}")]
async fn connection(tx: &mut PgConnection, id: i64) -> Result<(), Error> {
    let _ = tx;
    Ok(())
}

struct Accounts;

impl Accounts {
    #[zk_lock(path = "/accounts/{id}")]
    async fn transaction(&self, id: i64, outer: &mut Transaction<'_, Postgres>) -> Result<(), Error> {
        let _ = outer;
        Ok(())
    }
}

#[zk_lock(path = "/accounts/{id}", transactional)]
async fn joined(id: i64, #[tx(join)] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = tx;
    Ok(())
}

#[zk_lock(path = "/accounts/{id}", ignore_transactions)]
async fn meant(connection: &mut PgConnection, id: i64) -> Result<(), Error> {
    let _ = connection;
    Ok(())
}

#[zk_lock(path = "/accounts/{id}")]
async fn hidden<'a, A: Acquire<'a>, B>(
    id: i64,
    opaque: impl PgExecutor<'a>,
    optional: Option<&mut PgConnection>,
    declared: A,
    added: B,
) -> Result<(), Error>
where
    B: Acquire<'a>,
{
    let _ = (opaque, optional, declared, added);
    Ok(())
}

#[zk_lock(path = "/accounts/{id}", transactional(requires_new))]
async fn beside(outer: &mut PgConnection, id: i64, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = (outer, tx);
    Ok(())
}

#[zk_lock(path = "/accounts/{id}", until_commit)]
async fn bare(tx: &mut PgConnection, id: i64) -> Result<(), Error> {
    let _ = tx;
    Ok(())
}

fn main() {}
