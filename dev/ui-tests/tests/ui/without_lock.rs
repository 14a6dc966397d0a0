//! `#[transactional]` refuses what needs a lock, and the options of Spring's annotation.
#![allow(unused_variables)]
use zklock::{sqlx::PgConnection, *};

#[transactional(path = "/a", unfenced, ignore_transactions)]
async fn lock_options(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[transactional(until_commit = tx, once_per = "5m", blocking)]
async fn other_options(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[transactional]
async fn guarded(#[guard] guard: &Guard, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[transactional(once(name = "a", scope = path))]
async fn scope(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[transactional(once = "{key}", keep = "1d")]
async fn flat(key: &str, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[transactional(once(name = "a", key = "{key}"))]
async fn uncompared(key: &str, cents: u32, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[transactional(transactional(requires_new), isolaton = "serializable")]
async fn misspelled(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[transactional(propagation = REQUIRES_NEW, readOnly = true, rollbackFor = Error, transactionManager = "a")]
async fn spring(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[transactional]
async fn unmarked(tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[transactional]
async fn no_parameter() -> Result<(), Error> {
    Ok(())
}

#[transactional]
fn synchronous(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

fn main() {}
