use tempfile::TempDir;
use zklock::{
    Locks,
    sqlx::{self, Pool, pool::PoolOptions},
};

use super::{Connection, Database, create};
use crate::support::{Outcome, Problem, SOON};

pub(super) const PATH: &str = "/stock";

/// A database with an empty table, and the locks in that database.
pub(super) struct Site {
    pub(super) pool: Pool<Database>,
    pub(super) locks: Locks,
    _folder: TempDir,
}

impl Site {
    pub(super) async fn open(connections: u32) -> Outcome<Self> {
        let folder = tempfile::tempdir()?;
        let url = create(folder.path()).await?;
        let pool = PoolOptions::<Database>::new().max_connections(connections).connect(&url).await?;
        sqlx::raw_sql("CREATE TABLE changes (amount integer)").execute(&pool).await?;
        let locks = Locks::database(pool.clone()).default_timeout(2 * SOON).default_wait(2 * SOON).await?;
        // The first call creates the fence table.
        locks.mutex(PATH).transaction(async |_: &mut Connection| Ok::<_, Problem>(())).await?;
        Ok(Self { pool, locks, _folder: folder })
    }

    /// Returns how many calls of [`change`] have been committed.
    pub(super) async fn changes(&self) -> Outcome<i64> {
        Ok(sqlx::query_scalar("SELECT count(*) FROM changes").fetch_one(&self.pool).await?)
    }
}

pub(super) async fn change(tx: &mut Connection) -> Result<(), Problem> {
    sqlx::query("INSERT INTO changes VALUES (1)").execute(tx).await?;
    Ok(())
}
