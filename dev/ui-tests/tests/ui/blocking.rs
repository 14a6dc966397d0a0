use zklock::{sqlx::PgConnection, *};

#[zk_lock(path = "/a", blocking)]
fn no_timeout() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", blocking, timeout = "1m")]
async fn not_plain() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", blocking, timeout = "1m", transactional)]
fn own(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", blocking, timeout = "1m", retry = 3)]
fn retried() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", blocking, timeout = "1m", until_commit)]
fn enclosing() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", blocking, timeout = "1m", once(name = "keyed"))]
fn keyed() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", blocking(recursive), timeout = "1m")]
fn misspelled() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", blocking = true, timeout = "1m")]
fn with_value() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", blocking, timeout = "1m")]
fn in_a_transaction(_conn: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", blocking, timeout = "1m", ignore_transactions)]
fn in_no_transaction(_conn: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

fn main() {}
