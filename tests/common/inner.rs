//! The ways to take a lock inside a transaction.
//!
//! This file is compiled once for each database.

#![allow(dead_code, reason = "each executable uses only some of these helpers")]

use anyhow::{Result, ensure};
use zklock::{
    Locks,
    sqlx::{self, AssertSqlSafe, Pool, Transaction},
    zk_lock,
};

use super::{Connection, Database};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Inner {
    Joined,
    /// A joined call with `once`, whose body gets a nested `Transaction`.
    JoinedOnce,
    UntilCommit,
    UntilCommitOnce,
    /// A joined call that advances its fence row only before COMMIT.
    Unfenced,
    Reader,
    /// A call that names no connection, and releases its lock on return.
    Released,
    /// A guard that the transaction does not keep.
    Guard,
}

/// The arguments of an inner call, which locks the path `/inner/{name}`.
#[derive(Clone, Copy)]
pub(super) struct Order<'a> {
    pub(super) locks: &'a Locks,
    pub(super) name: &'a str,
    /// The key for `once`.
    pub(super) id: i64,
    /// A statement that the body runs, and whose error it returns.
    pub(super) statement: Option<&'static str>,
    /// Whether the body returns an error of its own.
    pub(super) is_declined: bool,
}

impl Inner {
    pub(super) const ALL: [Self; 8] = [
        Self::Joined,
        Self::JoinedOnce,
        Self::UntilCommit,
        Self::UntilCommitOnce,
        Self::Unfenced,
        Self::Reader,
        Self::Released,
        Self::Guard,
    ];

    pub(super) async fn call(self, order: Order<'_>, tx: &mut Connection) -> Result<()> {
        match self {
            Self::Joined => Box::pin(joined(order, tx)).await,
            Self::JoinedOnce => Box::pin(joined_once(order, tx)).await,
            Self::UntilCommit => Box::pin(until_commit(order, tx)).await,
            Self::UntilCommitOnce => Box::pin(until_commit_once(order, tx)).await,
            Self::Unfenced => Box::pin(unfenced(order, tx)).await,
            Self::Reader => Box::pin(reader(order, tx)).await,
            Self::Released => Box::pin(released(order)).await,
            Self::Guard => {
                let lock = order.locks.mutex(format!("/inner/{}", order.name)).ignore_transactions();
                Ok(lock.wait(std::time::Duration::ZERO).acquire().await?.release().await?)
            }
        }
    }
}

#[zk_lock(path = "/inner/{order.name}", wait = "0s", locks = order.locks, transactional(pool = outer))]
async fn joined(order: Order<'_>, outer: &mut Connection, #[tx] tx: &mut Connection) -> Result<()> {
    order.run(tx).await
}

#[zk_lock(path = "/inner/{order.name}", wait = "0s", locks = order.locks, transactional(pool = outer), once(name = "joined_once", key = "{order.id}", skip(outer)))]
async fn joined_once(
    order: Order<'_>,
    outer: &mut Connection,
    #[tx] tx: &mut Transaction<'_, Database>,
) -> Result<()> {
    order.run(tx).await
}

#[zk_lock(path = "/inner/{order.name}", wait = "0s", timeout = "2m", locks = order.locks, until_commit = tx)]
async fn until_commit(order: Order<'_>, tx: &mut Connection) -> Result<()> {
    order.run(tx).await
}

#[zk_lock(path = "/inner/{order.name}", wait = "0s", locks = order.locks, until_commit = tx, once(name = "until_commit_once", key = "{order.id}", skip(tx)))]
async fn until_commit_once(order: Order<'_>, tx: &mut Connection) -> Result<()> {
    order.run(tx).await
}

#[zk_lock(path = "/inner/{order.name}", wait = "0s", locks = order.locks, transactional(pool = outer, unfenced))]
async fn unfenced(order: Order<'_>, outer: &mut Connection, #[tx] tx: &mut Connection) -> Result<()> {
    order.run(tx).await
}

#[zk_lock(path = "/inner/{order.name}", read, wait = "0s", locks = order.locks, until_commit = tx)]
async fn reader(order: Order<'_>, tx: &mut Connection) -> Result<()> {
    order.run(tx).await
}

#[zk_lock(path = "/inner/{order.name}", until_commit = false, wait = "0s", locks = order.locks)]
async fn released(order: Order<'_>) -> Result<()> {
    order.result()
}

impl<'a> Order<'a> {
    /// Returns the arguments of a call whose body sends no statement and succeeds.
    pub(super) fn new(locks: &'a Locks, name: &'a str, id: i64) -> Self {
        Self { locks, name, id, statement: None, is_declined: false }
    }

    async fn run(self, tx: &mut Connection) -> Result<()> {
        if let Some(statement) = self.statement {
            sqlx::raw_sql(statement).execute(tx).await?;
        }
        self.result()
    }

    fn result(self) -> Result<()> {
        ensure!(!self.is_declined, "declined");
        Ok(())
    }
}

/// Connects to the empty database at `url`, and creates the table `entries` and zklock's tables.
pub(super) async fn create_tables(url: &str) -> Result<Pool<Database>> {
    let pool = Pool::<Database>::connect(url).await?;
    let fence = zklock::fence_table_sql::<Database>();
    let once = zklock::once_table_sql::<Database>();
    let tables = format!("CREATE TABLE entries (id int); {fence}; {once}");
    sqlx::raw_sql(AssertSqlSafe(tables)).execute(&pool).await?;
    Ok(pool)
}

pub(super) async fn insert(tx: &mut Connection, id: i64) -> sqlx::Result<()> {
    sqlx::raw_sql(AssertSqlSafe(format!("INSERT INTO entries VALUES ({id})"))).execute(tx).await.map(drop)
}

/// Returns how often the entry `id` has been committed.
pub(super) async fn copies(pool: &Pool<Database>, id: i64) -> sqlx::Result<usize> {
    let select = format!("SELECT id FROM entries WHERE id = {id}");
    Ok(sqlx::raw_sql(AssertSqlSafe(select)).fetch_all(pool).await?.len())
}
