//! A database with a fence table, and the calls that write to that table.

use anyhow::Result;
use tokio::task::JoinSet;
use zklock::{
    Error, Locks,
    sqlx::{self, AssertSqlSafe, Pool},
};
use zklock_fixtures::{empty, with_long_limits};

use super::{Database, empty_database};

type Connection = <Database as sqlx::Database>::Connection;

/// The ways in which a call can reach the fence table.
#[derive(Clone, Copy, Debug)]
pub(super) enum Spelling {
    Own,
    Joined,
    UntilCommit,
}

pub(super) const SPELLINGS: [Spelling; 3] = [Spelling::Own, Spelling::Joined, Spelling::UntilCommit];

/// A database with a fence table, and the lock stores that have been opened for it.
pub(super) struct Site {
    pub(super) url: String,
    pub(super) pool: Pool<Database>,
    owners: Vec<empty::Owner>,
}

impl Site {
    pub(super) async fn new() -> Result<Self> {
        let (url, owner) = empty_database().await?;
        let site = Self { pool: Pool::connect(&url).await?, url, owners: vec![owner] };
        site.run(zklock::fence_table_sql::<Database>()).await?;
        Ok(site)
    }

    /// Returns the address of a new lock store.
    pub(super) async fn store(&mut self) -> Result<String> {
        let (url, owner) = empty::sqlite().await?;
        self.owners.push(owner);
        Ok(url)
    }

    pub(super) async fn connect(&self, store: &str) -> Result<Locks> {
        Ok(with_long_limits(store).pool(self.pool.clone()).await?)
    }

    pub(super) async fn run(&self, text: &str) -> Result<()> {
        sqlx::raw_sql(AssertSqlSafe(text)).execute(&self.pool).await?;
        Ok(())
    }

    /// Leaves the table as 0.2.0 would have written it, with the marker and without a list.
    pub(super) async fn delete_list(&self) -> Result<()> {
        self.run("DELETE FROM zklock_fence WHERE path LIKE 'floor:list:%' OR path LIKE 'floor:owner:%'").await
    }

    /// Leaves the table as if no process had named its owner.
    pub(super) async fn delete_marker(&self) -> Result<()> {
        self.delete_list().await?;
        self.run("DELETE FROM zklock_fence WHERE path = 'floor:owner'").await
    }

    pub(super) async fn write(&self, locks: &Locks, spelling: Spelling, path: &str) -> Result<()> {
        write(&self.pool, locks, spelling, path).await
    }

    /// Lets 15 instances of each store make their first call together, and returns the commits of each store.
    pub(super) async fn start_at_once(&self, stores: &[String; 2]) -> Result<[usize; 2]> {
        let mut instances = Vec::new();
        for store in stores.iter().cycle().take(30) {
            instances.push(self.connect(store).await?);
        }

        let mut calls = JoinSet::new();
        for (nth, locks) in instances.into_iter().enumerate() {
            let pool = self.pool.clone();
            calls.spawn(async move {
                (nth % 2, write(&pool, &locks, SPELLINGS[nth % 3], &format!("/{nth}")).await)
            });
        }

        let mut commits = [0, 0];
        for (store, result) in calls.join_all().await {
            match result {
                Ok(()) => commits[store] += 1,
                Err(error) => {
                    assert!(matches!(error.downcast_ref(), Some(Error::ForeignFence { .. })), "{error}");
                }
            }
        }
        Ok(commits)
    }

    pub(super) async fn assert_refused(&self, locks: &Locks, spelling: Spelling, path: &str) {
        let result = self.write(locks, spelling, path).await;
        let error = result.as_ref().err().and_then(anyhow::Error::downcast_ref);
        assert!(matches!(error, Some(Error::ForeignFence { .. })), "{spelling:?}: {result:?}");
    }
}

pub(super) async fn write(
    pool: &Pool<Database>,
    locks: &Locks,
    spelling: Spelling,
    path: &str,
) -> Result<()> {
    match spelling {
        Spelling::Own => Box::pin(locks.mutex(path).transaction_on(pool, async |_| Ok(()))).await,
        _ => Box::pin(write_inside(pool, locks, spelling, path)).await,
    }
}

#[zklock::transactional(locks = locks, pool = pool, isolation = "read committed")]
async fn write_inside(
    pool: &Pool<Database>,
    locks: &Locks,
    spelling: Spelling,
    path: &str,
    #[tx] tx: &mut Connection,
) -> Result<()> {
    match spelling {
        Spelling::Joined => Box::pin(locks.mutex(path).transaction_on(tx, async |_| Ok(()))).await,
        _ => Ok(Box::pin(locks.mutex(path).until_commit(tx)).await.map(drop)?),
    }
}
