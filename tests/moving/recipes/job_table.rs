use sqlx::PgPool;
use zklock::zk_lock;

use crate::work::write_report;

#[zk_lock(path = "/jobs/report", once_per = "1h", wait = "10m", timeout = "10m")]
async fn report(pool: &PgPool, claim: sqlx::PgTransaction<'_>) -> anyhow::Result<()> {
    claim.commit().await?;
    write_report(pool).await
}

pub(crate) async fn every_hour(pool: &PgPool) -> anyhow::Result<()> {
    let mut claim = pool.begin().await?;
    let update = "UPDATE job_locks SET until = now() + '30 min' WHERE name = 'report' AND until <= now()";
    if sqlx::query(update).execute(&mut *claim).await?.rows_affected() == 1 {
        report(pool, claim).await?;
    }
    Ok(())
}
