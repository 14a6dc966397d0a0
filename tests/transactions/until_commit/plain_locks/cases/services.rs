//! A web service that debits accounts in its own transactions, and a worker that has only plain locks.

use anyhow::Result;
use zklock::{
    Locks, LocksBuilder,
    sqlx::{self, AssertSqlSafe, Database, Pool, Transaction},
    zk_lock,
};
use zklock_fixtures::{Outcome, chroot, with_long_limits};

use super::{BEGIN_WITH_SNAPSHOT, Db, empty_database};

pub(super) type Connection = <Db as Database>::Connection;

pub(super) const ACCOUNT: &str = "/ledgers/1";

pub(super) struct WebAndWorker {
    pub(super) url: String,
    pub(super) pool: Pool<Db>,
    pub(super) web: Locks,
    pub(super) worker: Locks,
    pub(super) store: String,
}

impl WebAndWorker {
    /// Opens an account with a balance of 100, in a database that has no fence table yet.
    pub(super) async fn open() -> Outcome<Self> {
        let (url, _) = empty_database().await?;
        let pool = Pool::<Db>::connect(&url).await?;
        sqlx::raw_sql("CREATE TABLE accounts (balance int); INSERT INTO accounts VALUES (100)")
            .execute(&pool)
            .await?;

        let store = chroot().await?.url();
        let web = with_long_limits(&store).pool(pool.clone()).await?;
        let worker = with_long_limits(&store).pool(pool.clone()).await?;
        Ok(Self { url, pool, web, worker, store })
    }

    pub(super) fn instance(&self, pool: &Pool<Db>) -> LocksBuilder {
        with_long_limits(&self.store).pool(pool.clone())
    }

    /// Returns an open transaction that has debited the account.
    pub(super) async fn open_debit(&self) -> Outcome<Transaction<'static, Db>> {
        let mut tx = self.pool.begin().await?;
        debit(&self.web, 1, &mut tx).await?;
        Ok(tx)
    }

    /// Returns a transaction at REPEATABLE READ that has taken its snapshot.
    pub(super) async fn snapshot(&self) -> Result<Transaction<'static, Db>> {
        let mut tx = self.pool.begin_with(BEGIN_WITH_SNAPSHOT).await?;
        balance(&mut tx).await?;
        Ok(tx)
    }

    pub(super) async fn balance(&self) -> Result<i32> {
        balance(&mut *self.pool.acquire().await?).await
    }

    /// Returns the id of the transaction that has last advanced each account's fence row.
    pub(super) async fn writers(&self) -> Result<Vec<Vec<u8>>> {
        let read =
            "SELECT writer FROM zklock_fence WHERE path LIKE '%/ledgers/%' AND attempt <> '' ORDER BY path";
        Ok(sqlx::query_scalar(read).fetch_all(&self.pool).await?)
    }
}

#[zk_lock(path = "/ledgers/{id}", locks = locks, until_commit = tx)]
pub(super) async fn debit(locks: &Locks, id: u32, tx: &mut Connection) -> Result<()> {
    add(tx, -30).await
}

#[zk_lock(path = "/ledgers/{id}", locks = locks, transactional(pool = outer))]
pub(super) async fn joined_debit(
    locks: &Locks,
    id: u32,
    outer: &mut Connection,
    #[tx] tx: &mut Connection,
) -> Result<()> {
    add(tx, -30).await
}

#[zk_lock(path = "/ledgers/{account}", locks = locks)]
pub(super) async fn credit(locks: &Locks, account: u32, pool: &Pool<Db>) -> Result<()> {
    add(&mut *pool.acquire().await?, 5).await
}

async fn add(connection: &mut Connection, cents: i32) -> Result<()> {
    let update = format!("UPDATE accounts SET balance = {}", balance(connection).await? + cents);
    sqlx::raw_sql(AssertSqlSafe(update)).execute(connection).await?;
    Ok(())
}

pub(super) async fn balance(connection: &mut Connection) -> Result<i32> {
    Ok(sqlx::query_scalar("SELECT balance FROM accounts").fetch_one(connection).await?)
}
