use zklock::{sqlx::SqliteConnection, *};

#[zk_lock(key = "/a", lease_time = 30, waitTime = 2, isOrder = true, retries = 3)]
async fn options() -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", propagation = REQUIRED, transactional(propagation = NESTED, rollbackFor = Error))]
async fn spring(#[tx] _tx: &mut SqliteConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a")]
#[zk_lock(path = "/b", transactional)]
async fn stacked(#[tx] _tx: &mut SqliteConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", transactional)]
#[zklock::lock(path = "/b", transactional)]
#[zk_lock(path = "/c", transactional)]
async fn all_transactional(#[tx] _tx: &mut SqliteConnection) -> Result<(), Error> {
    Ok(())
}

// This stack acts as two nested calls, so it causes no error.
#[zk_lock(path = "/a", transactional)]
#[zk_lock(path = "/b")]
async fn nested(#[tx] _tx: &mut SqliteConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(value = TRANSACTION)]
async fn original() -> Result<(), Error> {
    Ok(())
}

fn main() {}
