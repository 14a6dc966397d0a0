use anyhow::{Result, ensure};
use sqlx::PgConnection;
use zklock::zk_lock;

/// Buys one item, and returns the buyer's new balance.
#[zk_lock(
    path = ["/accounts/{buyer}", "/accounts/{seller}"],
    once(name = "checkout", key = "{buyer} {key}", same = "{seller} {item} {cents}", keep = "30d"),
    retry = 3,
    transactional(isolation = "read committed")
)]
pub async fn checkout(
    key: &str,
    buyer: i64,
    seller: i64,
    item: i64,
    cents: u32,
    #[tx] tx: &mut PgConnection,
) -> Result<i64> {
    reserve(item, &mut *tx).await?;
    let balance = add(tx, buyer, -i64::from(cents)).await?;
    add(tx, seller, i64::from(cents)).await?;
    Ok(balance)
}

#[zk_lock(path = "/stock/{item}", transactional)]
async fn reserve(item: i64, #[tx(join)] tx: &mut PgConnection) -> Result<()> {
    let update = sqlx::query("UPDATE stock SET units = units - 1 WHERE item = $1 AND units > 0");
    ensure!(update.bind(item).execute(tx).await?.rows_affected() == 1, "sold out");
    Ok(())
}

async fn add(tx: &mut PgConnection, account: i64, cents: i64) -> Result<i64> {
    let select = sqlx::query_scalar("SELECT cents FROM accounts WHERE id = $1").bind(account);
    let before: i64 = select.fetch_one(&mut *tx).await?;
    ensure!(before + cents >= 0, "insufficient funds");
    let update = sqlx::query("UPDATE accounts SET cents = $1 WHERE id = $2");
    update.bind(before + cents).bind(account).execute(tx).await?;
    Ok(before + cents)
}
