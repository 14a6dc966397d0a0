use sqlx::{Connection, MySqlConnection, MySqlPool};
use zklock::zk_lock;

use crate::work::deposit_on_mysql as deposit;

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
