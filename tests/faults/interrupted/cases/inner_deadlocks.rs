//! Tests inner calls in a body whose transaction InnoDB rolls back because of a deadlock.

use std::sync::atomic::Ordering;

use anyhow::Result;
use zklock::{Locks, is_retryable, may_have_committed, sqlx, zk_lock};
use zklock_fixtures::{empty, with_long_limits};

use super::{
    Connection, Shop,
    inner::{Inner, Order, copies, create_tables, insert},
};

const LOCK_FIRST: &str = "SELECT * FROM accounts WHERE id = 1 FOR UPDATE";
const LOCK_SECOND: &str = "SELECT * FROM accounts WHERE id = 2 FOR UPDATE";

#[derive(Clone, Copy, Debug)]
struct Transfer {
    id: i64,
    inner: Inner,
    /// The name of the inner lock.
    name: &'static str,
    commits_early: bool,
}

async fn open() -> Result<Shop> {
    const TABLES: &str = "CREATE TABLE accounts (id int PRIMARY KEY); INSERT INTO accounts VALUES (1), (2); \
                          CREATE TABLE imports (id int)";

    let (url, _) = empty::mariadb().await?;
    let pool = create_tables(&url).await?;
    sqlx::raw_sql(TABLES).execute(&pool).await?;
    let locks = with_long_limits("memory:").pool(pool.clone()).await?;
    Ok(Shop::at(&url, locks, pool)?)
}

#[zk_lock(path = "/transfer", locks = shop.locks, transactional(isolation = "read committed"))]
async fn plain(shop: &Shop, transfer: Transfer, #[tx] tx: &mut Connection) -> Result<()> {
    transfer_body(shop, transfer, tx).await
}

#[zk_lock(path = "/transfer", retry = 1, locks = shop.locks, transactional(isolation = "read committed"))]
async fn with_retry(shop: &Shop, transfer: Transfer, #[tx] tx: &mut Connection) -> Result<()> {
    transfer_body(shop, transfer, tx).await
}

/// Loses a deadlock in its first run, and makes the inner call before it returns that error.
async fn transfer_body(shop: &Shop, transfer: Transfer, tx: &mut Connection) -> Result<()> {
    let Transfer { id, inner, name, commits_early } = transfer;
    insert(tx, id).await?;
    if shop.runs.fetch_add(1, Ordering::Relaxed) > 0 {
        return Ok(());
    }

    if commits_early {
        sqlx::raw_sql("COMMIT; BEGIN").execute(&mut *tx).await?;
    }
    let deadlock = lose_deadlock(shop, tx).await?;
    inner.call(Order::new(&shop.locks, name, id), tx).await?;
    Err(deadlock.into())
}

async fn lose_deadlock(shop: &Shop, tx: &mut Connection) -> Result<sqlx::Error> {
    sqlx::raw_sql(LOCK_FIRST).execute(&mut *tx).await?;

    // InnoDB chooses the transaction with fewer writes as the victim.
    let mut rival = shop.pool.begin().await?;
    sqlx::raw_sql("INSERT INTO imports SELECT seq FROM seq_1_to_100").execute(&mut *rival).await?;
    sqlx::raw_sql(LOCK_SECOND).execute(&mut *rival).await?;

    let (lost, won) =
        tokio::join!(sqlx::raw_sql(LOCK_SECOND).execute(tx), sqlx::raw_sql(LOCK_FIRST).execute(&mut *rival));
    won?;
    rival.rollback().await?;
    lost.err().ok_or_else(|| anyhow::anyhow!("the body has won the deadlock"))
}

/// Returns a transfer for each form of inner call, with a free lock and with a busy one.
fn transfers() -> impl Iterator<Item = Transfer> {
    let cases = Inner::ALL.into_iter().flat_map(|inner| [(inner, "free"), (inner, "held")]);
    cases.zip(1..).map(|((inner, name), id)| Transfer { id, inner, name, commits_early: false })
}

#[tokio::test]
async fn an_inner_call_after_a_deadlock_does_not_end_retry() -> Result<()> {
    let shop = open().await?;
    let _holder = shop.locks.mutex("/inner/held").ignore_transactions().timeout(None).acquire().await?;

    for transfer in transfers() {
        shop.runs.store(0, Ordering::Relaxed);
        let result = Box::pin(with_retry(&shop, transfer)).await;
        assert!(result.is_ok(), "{transfer:?}: {result:?}");
        assert_eq!(copies(&shop.pool, transfer.id).await?, 1, "{transfer:?}");
    }
    Ok(())
}

#[tokio::test]
async fn g12_an_inner_call_after_a_deadlock_leaves_the_error_retryable() -> Result<()> {
    let shop = open().await?;
    let _holder = shop.locks.mutex("/inner/held").ignore_transactions().timeout(None).acquire().await?;

    for transfer in transfers() {
        shop.runs.store(0, Ordering::Relaxed);
        let Err(error) = Box::pin(plain(&shop, transfer)).await else { panic!("{transfer:?} has committed") };
        assert!(is_retryable(&*error) && !may_have_committed(&*error), "{transfer:?}: {error}");
        assert_eq!(copies(&shop.pool, transfer.id).await?, 0, "{transfer:?}");
    }
    Ok(())
}

#[tokio::test]
async fn g12_a_deadlock_before_a_busy_lock_does_not_hide_an_early_commit() -> Result<()> {
    let shop = open().await?;
    let _holder = shop.locks.mutex("/inner/held").ignore_transactions().timeout(None).acquire().await?;

    for transfer in transfers().filter(|transfer| transfer.name == "held") {
        shop.runs.store(0, Ordering::Relaxed);
        let result = Box::pin(with_retry(&shop, Transfer { commits_early: true, ..transfer })).await;
        let Err(error) = result else { panic!("{transfer:?} was repeated") };
        assert!(!is_retryable(&*error) && may_have_committed(&*error), "{transfer:?}: {error}");
        assert_eq!(copies(&shop.pool, transfer.id).await?, 1, "{transfer:?}");
    }
    Ok(())
}

#[tokio::test]
async fn g12_the_lock_wait_timeout_of_an_inner_call_does_not_hide_an_early_commit() -> Result<()> {
    #[zk_lock(path = "/payment", locks = locks, transactional(isolation = "read committed"))]
    async fn pay(locks: &Locks, #[tx] tx: &mut Connection) -> Result<()> {
        insert(tx, 1).await?;
        sqlx::raw_sql("COMMIT; SET SESSION innodb_lock_wait_timeout = 1; BEGIN").execute(&mut *tx).await?;
        Inner::JoinedOnce.call(Order::new(locks, "free", 1), tx).await
    }

    let Shop { pool, locks, .. } = open().await?;
    let mut writer = pool.begin().await?;
    // At REPEATABLE READ, this also locks the gap into which the inner call inserts its key.
    sqlx::raw_sql("SELECT * FROM zklock_once FOR UPDATE").execute(&mut *writer).await?;

    let Err(error) = Box::pin(pay(&locks)).await else { panic!("the inner call has passed the writer") };
    assert!(!is_retryable(&*error) && may_have_committed(&*error), "{error}");
    assert_eq!(copies(&pool, 1).await?, 1);
    Ok(())
}
