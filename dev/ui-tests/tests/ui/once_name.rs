use zklock::{sqlx::PgConnection, *};

#[zk_lock(path = "/a", name = "shop::pay", transactional)]
async fn without_once(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = tx;
    Ok(())
}

#[zk_lock(path = "/a", once, name = pay, transactional)]
async fn no_text(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = tx;
    Ok(())
}

#[zk_lock(path = "/a", once, name = " ", transactional)]
async fn blank(#[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = tx;
    Ok(())
}

#[zk_lock(path = "/a", once, name = "{kind}", transactional)]
async fn placeholder(kind: &str, #[tx] tx: &mut PgConnection) -> Result<(), Error> {
    let _ = (kind, tx);
    Ok(())
}

fn main() {}
