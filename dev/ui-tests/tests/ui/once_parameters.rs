//! Every parameter must be compared, skipped or exempt. The functions from `exempt` on are correct.
#![allow(unused_variables)]
use zklock::{sqlx::PgConnection, *};

#[zk_lock(path = "/a/{id}", once(name = "a", key = "{key}"), transactional)]
async fn uncompared(id: u32, key: &str, cents: u32, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a", key = "{key}"), transactional)]
async fn pattern((key, cents): (u32, u32), #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a"), locks = shards[shard], transactional)]
async fn selects_the_locks(shards: &[Locks], shard: usize, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a", skip(trace)), transactional)]
async fn unknown(traces: u32, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a", skip = trace), transactional)]
async fn no_list(trace: u32, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a", skip(trace.id)), transactional)]
async fn field(trace: u32, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a"), locks = state.0, transactional(pool = pool))]
async fn exempt(state: &(Locks,), pool: &sqlx::PgPool, _: u32, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a"), until_commit = tx)]
async fn given(tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a", skip(locks, _tx)), locks = locks, transactional)]
async fn skipped(locks: &Locks, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a/{id}", once(name = "a", scope = path), transactional)]
async fn in_scope(id: u32, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

fn main() {}
