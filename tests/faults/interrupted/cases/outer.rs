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

    // On PostgreSQL, the limited wait for a fence row sees only writers, so `FOR UPDATE` would not do.
    let write = format!("UPDATE zklock_fence SET writer = writer WHERE path = '{path}'");
    let written = sqlx::raw_sql(AssertSqlSafe(write)).execute(&mut *writer).await?;
    assert_eq!(written.rows_affected(), 1, "{path} has no fence row");
    Ok(writer)
}
