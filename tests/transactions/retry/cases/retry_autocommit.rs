//! The option `retry` turns `autocommit` off on MariaDB and MySQL, but only during its call.

use anyhow::Result;
use zklock::{
    sqlx::{self, MySqlPool, mysql::MySqlPoolOptions},
    zk_lock,
};
use zklock_fixtures::shop::charges::{STORES, charge, runs_and_charges};

use super::{Connection, Shop};

#[zk_lock(path = "/orders/1", locks = shop.locks, retry = 3, transactional(pool = pool))]
async fn pay_from(shop: &Shop, pool: &MySqlPool, succeeds: bool, #[tx] tx: &mut Connection) -> Result<()> {
    charge(shop, tx).await?;
    anyhow::ensure!(succeeds, "insufficient funds");
    Ok(())
}

#[tokio::test]
async fn a_connection_returns_to_its_pool_with_its_own_autocommit() -> Result<()> {
    let shop = Shop::with_charges(STORES[0]).await?;
    for (setup, expected) in [("SET autocommit = 1", 1), ("SET autocommit = 0", 0)] {
        let options = MySqlPoolOptions::new().max_connections(1).after_connect(move |connection, _| {
            Box::pin(async move { sqlx::raw_sql(setup).execute(connection).await.map(drop) })
        });
        let pool = options.connect(&shop.url).await?;
        let state = "SELECT CONNECTION_ID(), CAST(@@autocommit AS SIGNED)";
        let (id, _): (u64, i64) = sqlx::query_as(state).fetch_one(&pool).await?;
        for succeeds in [true, false] {
            assert_eq!(pay_from(&shop, &pool, succeeds).await.is_ok(), succeeds);
            let found: (u64, i64) = sqlx::query_as(state).fetch_one(&pool).await?;
            // A slow rollback may replace the connection.
            assert!(found.1 == expected && (found.0 == id || !succeeds), "{found:?}");
        }
        assert_eq!(runs_and_charges(&shop).await?, (2, 1));
    }
    Ok(())
}
