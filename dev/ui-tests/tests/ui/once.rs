#![allow(unused_variables)]
use zklock::{sqlx::PgConnection, *};

#[zk_lock(path = "/a/{id}", once(name = "a", key = "{id}"))]
async fn without_transaction(id: u32) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a", key = "report"), transactional)]
async fn constant(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a", key = "", same = "x"), transactional)]
async fn empty(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a", key = "{kye}"), transactional)]
async fn misspelled(key: &str, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a", key = "{a}{b}"), transactional)]
async fn adjacent(a: u32, b: u32, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a", key = "{_tx}"), transactional)]
async fn injected(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a", key = key), transactional)]
async fn no_text(key: &str, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a", "{key}"), transactional)]
async fn no_option(key: &str, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a", kep = "1h"), transactional)]
async fn unknown_option(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a", keep = "0s"), transactional)]
async fn kept_for_no_time(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a"), same = "{key}", keep = "1h", skip(key), transactional)]
async fn outside(key: &str, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a/{id}", once(name = "a", skip(id)), transactional)]
async fn placeholder_without_key(id: u32, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = path, once(name = "a", scope = "/a/{}", skip(path)), transactional)]
async fn expression_without_key(path: &LockPath, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a/{id}", once(name = "a", key = "{id}", scope = "/a/{id}"), transactional)]
async fn placeholder_in_scope(id: u32, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "a", key = "{id}", scope = "path"), transactional)]
async fn quoted_scope(id: u32, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

fn main() {}
