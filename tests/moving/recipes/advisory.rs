use sqlx::{PgConnection, PgPool};
use zklock::zk_lock;

use crate::work::move_money;

#[zk_lock(path = ["/accounts/{from}", "/accounts/{to}"], until_commit = tx, timeout = "30s")]
async fn locked(tx: &mut PgConnection, from: i64, to: i64) -> anyhow::Result<()> {
    move_money(tx, from, to).await
}

pub(crate) async fn transfer(pool: &PgPool, from: i64, to: i64) -> anyhow::Result<()> {
    let mut tx = pool.begin().await?;
    for id in [from.min(to), from.max(to)] {
        sqlx::query("SELECT pg_advisory_xact_lock($1)").bind(id).execute(&mut *tx).await?;
    }
    locked(&mut tx, from, to).await?;
    Ok(tx.commit().await?)
}
