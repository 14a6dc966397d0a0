use sqlx::PgConnection;
use zklock::zk_lock;

use crate::work::deposit;

#[zk_lock(path = "/accounts/{id}", once(name = "shop::pay", key = "{id} {key}", keep = "30d"), transactional)]
pub(crate) async fn pay(id: i64, key: &str, #[tx] tx: &mut PgConnection) -> anyhow::Result<()> {
    let claim = sqlx::query("INSERT INTO seen_keys (account, key) VALUES ($1, $2) ON CONFLICT DO NOTHING");
    if claim.bind(id).bind(key).execute(&mut *tx).await?.rows_affected() == 0 {
        return Ok(()); // or the result that your table stores
    }
    deposit(tx, id).await
}
