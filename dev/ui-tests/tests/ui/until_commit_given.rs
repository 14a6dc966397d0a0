use zklock::{Error, sqlx::PgConnection, zk_lock};

#[zk_lock(path = "/a", until_commit = "tx")]
async fn quoted(_tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", until_commit = conn)]
async fn unknown() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", until_commit = _tx, read)]
async fn shared(_tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", until_commit = _tx, transactional)]
async fn both(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

struct Pool;

#[zk_lock(path = "/a", until_commit = pool)]
async fn no_transaction(pool: &mut Pool) -> Result<(), Error> {
    Ok(())
}

fn main() {}
