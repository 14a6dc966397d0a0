use tempfile::TempDir;
use zklock::{
    Locks,
    sqlx::{self, Pool, pool::PoolOptions},
};

use super::{Connection, Database, create};
use crate::support::{Outcome, Problem, patient};

/// An empty database, with locks in memory.
pub(super) struct Site {
    #[allow(dead_code, reason = "SQLite's tests need no second connection")]
    pub(super) url: String,
    pub(super) pool: Pool<Database>,
    pub(super) locks: Locks,
    _folder: TempDir,
}

impl Site {
    pub(super) async fn open() -> Outcome<Self> {
        let folder = tempfile::tempdir()?;
        let url = create(folder.path()).await?;
        let pool = PoolOptions::<Database>::new().min_connections(2).connect(&url).await?;
        let locks = patient("memory:").pool(pool.clone()).await?;
        Ok(Self { url, pool, locks, _folder: folder })
    }

    /// Commits an empty transaction under the locks of all `paths`.
    pub(super) async fn settle(&self, paths: impl Iterator<Item = String>, key: &str) -> Result<(), Problem> {
        self.locks.all(paths).once("settle", key).run(&self.pool, async |_: &mut Connection| Ok(())).await
    }

    pub(super) async fn run(&self, sql: &'static str) -> Outcome {
        sqlx::raw_sql(sql).execute(&self.pool).await?;
        Ok(())
    }
}

/// Returns `count` paths in the order in which they are locked.
pub(super) fn paths(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("/accounts/{number:04}"))
}
