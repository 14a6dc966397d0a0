//! A pool that does not test its connections hands out dead ones, which BEGIN then finds.

use anyhow::Result;
use futures_util::future::try_join_all;
use zklock::{
    sqlx::{Pool, pool::PoolOptions},
    zk_lock,
};
use zklock_fixtures::{
    PATIENCE,
    shop::charges::{STORES, charge, runs_and_charges},
};
use zklock_testkit::{Proxy, wait_until};

use super::{Connection, Database, Shop};

const CONNECTIONS: u32 = 3;

#[zk_lock(path = "/orders/{order}", locks = shop.locks, transactional(pool = pool))]
async fn pay(shop: &Shop, pool: &Pool<Database>, order: u32, #[tx] tx: &mut Connection) -> Result<()> {
    charge(shop, tx).await.map(drop)
}

#[tokio::test]
async fn a_call_replaces_the_dead_connections_of_a_pool_without_pings() -> Result<()> {
    for store in STORES {
        let shop = Shop::with_charges(store).await?;
        let proxy = Proxy::start(&shop.url).await?;
        let options = PoolOptions::new().max_connections(CONNECTIONS).test_before_acquire(false);
        let pool: Pool<Database> = options.connect(&proxy.url(&shop.url)).await?;
        pay(&shop, &pool, 1).await?;
        assert_eq!(runs_and_charges(&shop).await?, (1, 1));

        // An early call still looks for zklock's tables before BEGIN, and a new path can need statements there too.
        for order in [1, 1, 2] {
            drop(try_join_all((0..CONNECTIONS).map(|_| pool.acquire())).await?);
            wait_until(PATIENCE, "idle connections", async || pool.num_idle() == CONNECTIONS as usize)
                .await?;
            proxy.cut();

            pay(&shop, &pool, order).await?;
            assert_eq!(runs_and_charges(&shop).await?, (1, 1), "{store:?}");
        }
    }
    Ok(())
}
