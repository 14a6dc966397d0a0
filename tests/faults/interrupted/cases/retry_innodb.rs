//! The option `retry` after a deadlock, for which `InnoDB` rolls back the whole transaction by itself.

use anyhow::Result;
use tokio::sync::Barrier;
use zklock::{sqlx, zk_lock};
use zklock_fixtures::{
    PATIENCE,
    shop::charges::{STORES, charge, runs_and_charges},
    soon,
};
use zklock_testkit::wait_until;

use super::{Connection, Shop};

const UPDATE: &str = "UPDATE totals SET total = total + 1";
const SORT: &str = "SELECT * FROM totals ORDER BY total LIMIT 1 FOR UPDATE";

/// The first run meets `deadlocks` deadlocks in `statement`, and goes on after all but the last one.
#[zk_lock(path = "/orders/1", locks = shop.locks, retry = 3, transactional)]
async fn meet(
    shop: &Shop,
    statement: &'static str,
    deadlocks: u32,
    rival: &Barrier,
    #[tx] tx: &mut Connection,
) -> Result<()> {
    let mut result = Ok(());
    if charge(shop, tx).await? == 1 {
        for _ in 0..deadlocks {
            sqlx::raw_sql("INSERT INTO charges VALUES (1)").execute(&mut *tx).await?;
            rival.wait().await;
            result = sqlx::raw_sql(statement).execute(&mut *tx).await.map(drop);
        }
    }
    Ok(result?)
}

/// Deadlocks with a statement that locks both totals. The rival has more writes, so it is not the victim.
async fn win_deadlock(shop: &Shop, rival: &Barrier) -> Result<()> {
    let mut tx = shop.pool.begin().await?;
    for _ in 0..50 {
        sqlx::raw_sql("INSERT INTO orders VALUES (2)").execute(&mut *tx).await?;
    }
    sqlx::raw_sql("SELECT * FROM totals WHERE id = 2 FOR UPDATE").execute(&mut *tx).await?;
    rival.wait().await;
    let first = "SELECT * FROM totals WHERE id = 1 FOR UPDATE NOWAIT";
    wait_until(PATIENCE, "the first total to be locked", async || {
        sqlx::raw_sql(first).execute(&shop.pool).await.is_err()
    })
    .await?;
    sqlx::raw_sql("SELECT * FROM totals WHERE id = 1 FOR UPDATE").execute(&mut *tx).await?;
    Ok(tx.rollback().await?)
}

async fn charges_once(statement: &'static str, deadlocks: u32) -> Result<()> {
    for store in STORES {
        let (shop, rival) = (Shop::with_charges(store).await?, Barrier::new(2));
        let rivals = async {
            for _ in 0..deadlocks {
                win_deadlock(&shop, &rival).await?;
            }
            Ok(())
        };
        let both = async { tokio::try_join!(meet(&shop, statement, deadlocks, &rival), rivals) };
        soon("the deadlocks", Box::pin(both)).await?;
        assert_eq!(runs_and_charges(&shop).await?, (2, 1), "{store:?}");
    }
    Ok(())
}

#[tokio::test]
async fn g12_the_writes_after_an_ignored_deadlock_are_not_doubled() -> Result<()> {
    charges_once(UPDATE, 2).await
}

#[tokio::test]
async fn a_deadlock_in_a_statement_that_sorts_is_retried() -> Result<()> {
    charges_once(SORT, 1).await
}
