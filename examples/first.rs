//! Two payments of 70 cents race for a balance of 100. Run this with `cargo run --example first`.

use zklock::sqlx::{self, SqliteConnection, SqlitePool};
use zklock::{Locks, zk_lock};

/// Runs one at a time for each account. `Ok` commits, and `Err` rolls back.
#[zk_lock(path = "/accounts/{id}", transactional)]
async fn pay(id: i64, cents: u32, #[tx] tx: &mut SqliteConnection) -> anyhow::Result<i64> {
    let debit = sqlx::query_scalar("UPDATE accounts SET cents = cents - ? WHERE id = ? RETURNING cents");
    let left: i64 = debit.bind(cents).bind(id).fetch_one(tx).await?;
    anyhow::ensure!(left >= 0, "insufficient funds");
    Ok(left)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let pool = SqlitePool::connect("sqlite::memory:").await?;
    sqlx::query("CREATE TABLE accounts AS SELECT 7 AS id, 100 AS cents").execute(&pool).await?;
    Locks::database(pool.clone()).await?.install();

    let (first, second) = tokio::join!(pay(7, 70), pay(7, 70));
    let balance: i64 = sqlx::query_scalar("SELECT cents FROM accounts").fetch_one(&pool).await?;
    println!("first: {first:?}\nsecond: {second:?}\nbalance: {balance}");
    Ok(())
}
