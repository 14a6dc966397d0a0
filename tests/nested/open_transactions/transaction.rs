//! The transactions in which the tests of this folder take their inner locks.

use zklock::{
    Error, Locks,
    sqlx::{self, AssertSqlSafe, Pool, Transaction},
};

use super::{Connection, Database};

/// Runs `body` in a transaction that has no lock of its own, and that may last a day.
#[zklock::transactional(isolation = "read committed", timeout = "24h", locks = locks)]
pub(super) async fn in_transaction<T, E: From<Error>>(
    locks: &Locks,
    body: impl AsyncFnOnce(&mut Connection) -> Result<T, E>,
    #[tx] tx: &mut Connection,
) -> Result<T, E> {
    Box::pin(body(tx)).await
}

/// Returns a transaction that has locked the fence row of `path`, as one does that has outlasted its lock.
pub(super) async fn open_writer(
    pool: &Pool<Database>,
    path: &str,
) -> sqlx::Result<Transaction<'static, Database>> {
    let mut writer = pool.begin().await?;
    let update = format!("UPDATE zklock_fence SET writer = 'an older holder' WHERE path = '{path}'");
    assert_eq!(sqlx::raw_sql(AssertSqlSafe(update)).execute(&mut *writer).await?.rows_affected(), 1);
    Ok(writer)
}
