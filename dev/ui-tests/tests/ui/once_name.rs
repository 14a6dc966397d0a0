#![allow(unused_variables)]
use zklock::{sqlx::PgConnection, *};

#[zk_lock(path = "/a", name = "shop::pay", transactional)]
async fn without_once(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(key = "{key}"), transactional)]
async fn missing(key: &str, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = STORED_NAME, scope = path), transactional)]
async fn no_text(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = " "), transactional)]
async fn blank(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", once(name = "{kind}"), transactional)]
async fn placeholder(kind: &str, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

fn main() {}
