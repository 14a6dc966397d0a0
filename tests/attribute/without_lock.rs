//! Tests each form of `#[transactional]` function on a real database.

use async_trait::async_trait;
use zklock::{
    Error, Locks,
    sqlx::{Sqlite, SqliteConnection, Transaction},
    transactional,
};

use crate::join::{Ledger, insert, send};

type Result<T = ()> = anyhow::Result<T>;

#[transactional]
async fn add(id: i64, #[tx] tx: &mut SqliteConnection) -> Result {
    insert(id, tx).await
}

#[tokio::test]
async fn ok_commits_and_err_rolls_back() -> Result {
    let ledger = Ledger::new().await?;
    ledger.locks.scope(send(add(1))).await?;
    ledger.locks.scope(add(-2)).await.unwrap_err();
    assert_eq!(ledger.entries().await?, [1]);
    Ok(())
}

#[zklock::transactional(locks = locks, retry = 3)]
async fn add_or_join(locks: &Locks, id: i64, #[tx(join)] tx: &mut Transaction<'_, Sqlite>) -> Result {
    insert(id, tx).await
}

#[transactional(isolation = "serializable", locks = locks)]
async fn add_two(locks: &Locks, ids: [i64; 2], #[tx(join)] tx: &mut SqliteConnection) -> Result {
    add_or_join(locks, ids[0], &mut *tx).await?;
    add_or_join(locks, ids[1], tx).await
}

#[tokio::test]
async fn a_function_begins_or_joins() -> Result {
    let ledger = Ledger::new().await?;
    send(add_or_join(&ledger.locks, 1, &ledger.pool)).await?;
    send(add_two(&ledger.locks, [2, 3], &ledger.pool)).await?;
    let error = add_two(&ledger.locks, [4, -5], &ledger.pool).await.unwrap_err();
    assert_eq!(error.to_string(), "declined");
    assert_eq!(ledger.entries().await?, [1, 2, 3]);
    Ok(())
}

#[async_trait]
trait Bookings {
    async fn book(&self, id: i64, key: &str, trace: u32) -> Result<i64>;
}

#[async_trait]
impl Bookings for Ledger {
    #[transactional(
        locks = self.locks,
        pool = self.pool,
        requires_new,
        timeout = "1m",
        wait = "1m",
        retry = 2,
        retry_if = never,
        once(name = "book", key = "{key}", same = "{id}", skip(trace), keep = "1d")
    )]
    async fn book(&self, id: i64, key: &str, trace: u32, #[tx] tx: &mut SqliteConnection) -> Result<i64> {
        insert(id, tx).await?;
        Ok(trace.into())
    }
}

fn never(_: &anyhow::Error) -> bool {
    false
}

#[tokio::test]
async fn a_key_commits_once() -> Result {
    let ledger = Ledger::new().await?;
    assert_eq!(ledger.book(1, "a", 7).await?, 7);
    assert_eq!(ledger.book(1, "a", 8).await?, 7);
    assert_eq!(ledger.entries().await?, [1]);
    Ok(())
}

#[transactional(locks = locks, commit_if = Option::is_some, on_error = nothing, crate = ::zklock)]
async fn try_add(locks: &Locks, id: i64, #[tx] tx: &mut SqliteConnection) -> Option<()> {
    insert(id, tx).await.ok()
}

fn nothing(_: Error) -> Option<()> {
    None
}

#[tokio::test]
async fn the_return_type_need_not_be_a_result() -> Result {
    let ledger = Ledger::new().await?;
    assert_eq!(try_add(&ledger.locks, 1).await, Some(()));
    assert_eq!(try_add(&ledger.locks, -2).await, None);
    assert_eq!(try_add(&Locks::memory(), 3).await, None, "this `Locks` has no pool");
    assert_eq!(ledger.entries().await?, [1]);
    Ok(())
}

/// The function has no lock, so it need not say how long a lock lasts beside the second connection.
#[transactional(locks = locks)]
async fn add_to_both(locks: &Locks, other: &mut SqliteConnection, #[tx] tx: &mut SqliteConnection) -> Result {
    insert(1, tx).await?;
    insert(2, other).await
}

#[tokio::test]
async fn a_function_may_take_another_connection() -> Result {
    let ledger = Ledger::new().await?;
    let other = Ledger::new().await?;
    add_to_both(&ledger.locks, &mut *other.pool.acquire().await?).await?;
    assert_eq!(ledger.entries().await?, [1]);
    assert_eq!(other.entries().await?, [2]);
    Ok(())
}

#[cfg(feature = "_all-tests")]
mod with_sea_orm {
    use sea_orm::{ConnectionTrait as _, DatabaseConnection};
    use zklock::{Locks, SeaOrmTx, sqlx::Sqlite, transactional};

    use super::{Ledger, Result, send};

    #[transactional(locks = locks, pool = pool)]
    async fn add(
        locks: &Locks,
        pool: &DatabaseConnection,
        id: i64,
        #[tx] db: &SeaOrmTx<'_, Sqlite>,
    ) -> Result {
        db.execute_unprepared(&format!("INSERT INTO entries VALUES ({id})")).await?;
        anyhow::ensure!(id >= 0, "declined");
        Ok(())
    }

    #[tokio::test]
    async fn ok_commits_and_err_rolls_back() -> Result {
        let ledger = Ledger::new().await?;
        let pool = DatabaseConnection::from(ledger.pool.clone());
        send(add(&ledger.locks, &pool, 1)).await?;
        add(&ledger.locks, &pool, -2).await.unwrap_err();
        assert_eq!(ledger.entries().await?, [1]);
        Ok(())
    }
}
