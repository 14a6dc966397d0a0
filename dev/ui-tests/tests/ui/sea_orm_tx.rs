use zklock::{Error, zk_lock};

struct DatabaseTransaction;

#[zk_lock(path = "/a", transactional)]
async fn f(#[tx] db: &DatabaseTransaction) -> Result<(), Error> {
    let _ = db;
    Ok(())
}

fn main() {}
