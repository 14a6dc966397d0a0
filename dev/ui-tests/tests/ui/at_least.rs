use zklock::{sqlx::PgConnection, *};

#[zk_lock(path = "/a", at_least = "30s", transactional)]
async fn own(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", at_least = "30s", until_commit = _tx)]
async fn given(_tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", at_least = 30)]
async fn no_unit() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", lockAtLeastFor = "30s")]
async fn shedlock() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", at_least = "30s")]
async fn no_wait() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", at_least = "none")]
async fn no_period() -> Result<(), Error> {
    Ok(())
}

fn main() {}
