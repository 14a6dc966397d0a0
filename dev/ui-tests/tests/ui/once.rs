use zklock::{sqlx::PgConnection, *};

#[zk_lock(path = "/a/{id}", once = "{id}")]
async fn without_transaction(id: u32) -> Result<(), Error> {
    let _ = id;
    Ok(())
}

#[zk_lock(path = "/a", once = "report", transactional)]
async fn constant(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = tx;
    Ok(())
}

#[zk_lock(path = "/a", once = "", same = "x", transactional)]
async fn empty(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = tx;
    Ok(())
}

#[zk_lock(path = "/a", once = "{kye}", transactional)]
async fn misspelled(key: &str, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = (key, tx);
    Ok(())
}

#[zk_lock(path = "/a", once = "{a}{b}", transactional)]
async fn adjacent(a: u32, b: u32, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = (a, b, tx);
    Ok(())
}

#[zk_lock(path = "/a", once = "{tx}", transactional)]
async fn injected(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = tx;
    Ok(())
}

#[zk_lock(path = "/a", once = key, transactional)]
async fn no_text(key: &str, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = (key, tx);
    Ok(())
}

#[zk_lock(path = "/a", once("{key}"), transactional)]
async fn parentheses(key: &str, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = (key, tx);
    Ok(())
}

#[zk_lock(path = "/a", once, keep = "0s", transactional)]
async fn kept_for_no_time(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = tx;
    Ok(())
}

#[zk_lock(path = "/a", same = "{key}", keep = "1h", transactional)]
async fn without_once(key: &str, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = (key, tx);
    Ok(())
}

fn main() {}
