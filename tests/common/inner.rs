//! The ways to take a lock inside a transaction.
//!
//! This file is compiled once for each database.

#![allow(dead_code, reason = "each executable uses only some of these helpers")]

use std::any::Any;

use anyhow::{Result, ensure};
use zklock::{
    Locks,
    sqlx::{self, AssertSqlSafe, PgConnection, Pool, Transaction},
    zk_lock,
};
use zklock_fixtures::{
    log,
    shop::{Sql, run},
};

use super::{Connection, Database};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Inner {
    Joined,
    /// A joined call with `once`, whose body gets a nested `Transaction`.
    JoinedOnce,
    UntilCommit,
    /// An `until_commit` call. It has `once` on PostgreSQL, which is the only database that allows that.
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
            Self::Joined => log::checked(joined(order, tx)).await,
            Self::JoinedOnce => log::checked(joined_once(order, tx)).await,
            Self::UntilCommit => log::checked(until_commit(order, tx)).await,
            Self::UntilCommitOnce => match on_postgres(tx) {
                Some(tx) => log::checked(until_commit_once(order, tx)).await,
                None => log::checked(until_commit(order, tx)).await,
            },
            Self::Unfenced => log::checked(unfenced(order, tx)).await,
            Self::Reader => log::checked(reader(order, tx)).await,
            Self::Released => log::checked(released(order)).await,
            Self::Guard => {
                let lock = order.locks.mutex(format!("/inner/{}", order.name)).ignore_transactions();
                Ok(lock.wait(std::time::Duration::ZERO).acquire().await?.release().await?)
            }
        }
    }
}

fn on_postgres(connection: &mut dyn Any) -> Option<&mut PgConnection> {
    connection.downcast_mut()
}

#[zk_lock(path = "/inner/{order.name}", wait = "0s", locks = order.locks, transactional)]
async fn joined(order: Order<'_>, #[tx(join)] tx: &mut Connection) -> Result<()> {
    order.run(tx).await
}

#[zk_lock(path = "/inner/{order.name}", wait = "0s", locks = order.locks, transactional, once(name = "joined_once", key = "{order.id}"))]
async fn joined_once(order: Order<'_>, #[tx(join)] tx: &mut Transaction<'_, Database>) -> Result<()> {
    order.run(&mut **tx).await
}

#[zk_lock(path = "/inner/{order.name}", wait = "0s", timeout = "2m", locks = order.locks, until_commit = tx)]
async fn until_commit(order: Order<'_>, tx: &mut Connection) -> Result<()> {
    order.run(tx).await
}

#[zk_lock(path = "/inner/{order.name}", wait = "0s", locks = order.locks, until_commit = tx, once(name = "until_commit_once", key = "{order.id}", skip(tx)))]
async fn until_commit_once(order: Order<'_>, tx: &mut PgConnection) -> Result<()> {
    order.run(tx).await
}

#[zk_lock(path = "/inner/{order.name}", wait = "0s", locks = order.locks, transactional(unfenced))]
async fn unfenced(order: Order<'_>, #[tx(join)] tx: &mut Connection) -> Result<()> {
    order.run(tx).await
}

#[zk_lock(path = "/inner/{order.name}", read, wait = "0s", locks = order.locks, until_commit = tx)]
async fn reader(order: Order<'_>, tx: &mut Connection) -> Result<()> {
    order.run(tx).await
}

#[zk_lock(path = "/inner/{order.name}", ignore_transactions, wait = "0s", locks = order.locks)]
async fn released(order: Order<'_>) -> Result<()> {
    order.result()
}

impl<'a> Order<'a> {
    /// Returns the arguments of a call whose body sends no statement and succeeds.
    pub(super) fn new(locks: &'a Locks, name: &'a str, id: i64) -> Self {
        Self { locks, name, id, statement: None, is_declined: false }
    }

    async fn run(self, tx: &mut impl Sql) -> Result<()> {
        if let Some(statement) = self.statement {
            run(tx, statement).await?;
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
