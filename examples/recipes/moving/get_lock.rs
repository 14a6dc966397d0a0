//! Takes a `GET_LOCK` and zklock's lock, during a move to zklock. See `docs/guides/moving.md`.
//!
//! A session lock survives a rollback. If `Busy`, an overrun or a dropped future skipped the unlock, the connection
//! would return to the pool with that lock. Each call therefore closes its connection.

use sqlx::{Connection, MySqlConnection, MySqlPool};
use zklock::zk_lock;

use crate::work::deposit_on_mysql as deposit; // your work

#[zk_lock(path = "/accounts/{id}", until_commit = tx, timeout = "30s")]
async fn locked(tx: &mut MySqlConnection, id: i64) -> anyhow::Result<()> {
    deposit(tx, id).await
}

pub(crate) async fn pay(pool: &MySqlPool, id: i64) -> anyhow::Result<()> {
    let mut db = pool.acquire().await?;
    db.close_on_drop(); // replaces RELEASE_LOCK
    take_old_lock(&mut db, id).await?;

    let mut tx = db.begin().await?;
    locked(&mut tx, id).await?;
    Ok(tx.commit().await?)
}

/// Waits in steps of one second. The server keeps the session of a cancelled request until `GET_LOCK` returns, so
/// longer steps could use up its `max_connections`.
async fn take_old_lock(db: &mut MySqlConnection, id: i64) -> anyhow::Result<()> {
    for _ in 0..30 {
        let lock = sqlx::query_scalar("SELECT GET_LOCK(?, 1)").bind(format!("account:{id}"));
        let granted: Option<i64> = lock.fetch_one(&mut *db).await?;
        if granted == Some(1) {
            return Ok(());
        }
    }
    anyhow::bail!("the old lock is busy")
}
