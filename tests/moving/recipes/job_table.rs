use sqlx::PgPool;
use zklock::zk_lock;

use crate::work::write_report;

#[zk_lock(path = "/jobs/report", once_per = "1h", wait = "10m", timeout = "10m")]
pub(crate) async fn report(pool: &PgPool) -> anyhow::Result<()> {
    write_report(pool).await
}

pub(crate) async fn every_hour(pool: &PgPool) -> anyhow::Result<()> {
    let claim = "UPDATE job_locks SET until = now() + '30 min' WHERE name = 'report' AND until <= now()";
    if sqlx::query(claim).execute(pool).await?.rows_affected() == 1 {
        report(pool).await?;
    }
    Ok(())
}
