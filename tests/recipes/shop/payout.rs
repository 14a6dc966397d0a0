use anyhow::Result;
use sqlx::{PgConnection, PgPool};
use zklock::zk_lock;

#[zk_lock(path = "/jobs/payout", cron = "0 4 * * *", timeout = "1h", attempts = 3, skip(pool))]
pub async fn payout(pool: PgPool) -> Result<()> {
    let select = sqlx::query_scalar("SELECT id FROM accounts WHERE is_seller AND cents > 0");
    let sellers: Vec<i64> = select.fetch_all(&pool).await?;
    for batch in sellers.chunks(250) {
        pay_sellers(batch).await?;
    }
    Ok(())
}

#[zk_lock(path = ["/accounts/{id}" for id in sellers], timeout = "30s", retry = 3, transactional)]
async fn pay_sellers(sellers: &[i64], #[tx] tx: &mut PgConnection) -> Result<()> {
    for id in sellers {
        let select = sqlx::query_scalar("SELECT cents FROM accounts WHERE id = $1").bind(id);
        let cents: i64 = select.fetch_one(&mut *tx).await?;
        sqlx::query("INSERT INTO payouts VALUES ($1, $2)").bind(id).bind(cents).execute(&mut *tx).await?;
        sqlx::query("UPDATE accounts SET cents = 0 WHERE id = $1").bind(id).execute(&mut *tx).await?;
    }
    Ok(())
}
