use zklock::{Error, zk_lock};

/// Stands in for the connection type of a different sqlx version.
mod sqlx {
    pub struct PgConnection;
}

#[zk_lock(path = "/a", transactional)]
async fn f(#[tx] tx: &mut sqlx::PgConnection) -> Result<(), Error> {
    let _ = tx;
    Ok(())
}

fn main() {}
