use sqlx::PgPool;
use zklock::zk_lock;

use crate::work::commit_deposit as write_batches;

#[zk_lock(path = "/accounts/{id}", timeout = "10m")]
pub(crate) async fn import(pool: &PgPool, id: i64) -> anyhow::Result<()> {
    let mut db = pool.acquire().await?;
    db.close_on_drop(); // replaces pg_advisory_unlock
    sqlx::query("SET client_connection_check_interval = '1s'").execute(&mut *db).await?;
    sqlx::query("SELECT pg_advisory_lock($1)").bind(id).execute(&mut *db).await?;
    write_batches(&mut db, id).await
}
