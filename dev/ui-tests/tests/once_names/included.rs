//! A file that the program includes twice.

use zklock::{Error, sqlx::PgConnection, zk_lock};

#[zk_lock(path = "/a", once(name = "included"), transactional)]
async fn pay(#[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}
