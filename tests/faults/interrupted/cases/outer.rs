//! The transactions around the inner calls of these tests.

use zklock::sqlx::{self, AssertSqlSafe, Pool, Transaction};
use zklock_fixtures::{Outcome, shop::LONG};

use super::{Connection, Database, Shop};

/// Runs `body` in a transaction that zklock begins on the pool behind the shop's proxy.
#[zklock::transactional(isolation = "read committed", timeout = LONG, locks = shop.locks, pool = shop.pool)]
pub(super) async fn in_transaction<T>(
    shop: &Shop,
    body: impl AsyncFnOnce(&mut Connection) -> Outcome<T>,
    #[tx] tx: &mut Connection,
) -> Outcome<T> {
    body(tx).await
}

/// Locks the existing fence row of `path`, as a transaction does that has outlasted its lock.
pub(super) async fn lock_fence_row(
    pool: &Pool<Database>,
    path: &str,
) -> sqlx::Result<Transaction<'static, Database>> {
    let mut writer = pool.begin().await?;
    let lock = format!("SELECT 1 FROM zklock_fence WHERE path = '{path}' FOR UPDATE");
    let rows = sqlx::raw_sql(AssertSqlSafe(lock)).fetch_all(&mut *writer).await?;
    assert_eq!(rows.len(), 1, "{path} has no fence row");
    Ok(writer)
}
