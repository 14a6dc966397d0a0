//! The kinds of function that can be a transactional job.

use std::sync::Arc;

use anyhow::Result;
use zklock::{
    Due, Guard, Locks,
    sqlx::{self, Sqlite, SqliteConnection, SqlitePool, Transaction},
    zk_lock,
};
use zklock_fixtures::{Outcome, empty};

use super::{LEDGER, entries, insert, store_at};

#[derive(Clone)]
struct Service {
    locks: Locks,
    pool: SqlitePool,
    runs: u32,
}

impl Service {
    #[zk_lock(path = "/a", once_per = "1d", timeout = "1m", locks = self.locks, transactional(pool = self.pool))]
    async fn shared(
        self: Arc<Self>,
        #[tx] tx: &mut Transaction<'_, Sqlite>,
        #[guard] guard: &Guard,
    ) -> Result<()> {
        assert!(guard.period_start().is_some());
        insert(&format!("shared {}", self.runs)).execute(&mut **tx).await?;
        Ok(())
    }

    #[zk_lock(path = "/b", once_per = "1d", timeout = "1m", locks = self.locks, transactional(pool = self.pool))]
    async fn exclusive(&mut self, #[tx] tx: &mut SqliteConnection) -> Result<()> {
        self.runs += 1;
        insert(&format!("exclusive {}", self.runs)).execute(tx).await?;
        Ok(())
    }
}

#[async_trait::async_trait]
trait Job {
    async fn run(&self, pool: SqlitePool) -> Result<()>;
}

#[async_trait::async_trait]
impl Job for Service {
    #[zk_lock(path = "/c", once_per = "1d", timeout = "1m", locks = self.locks, transactional(pool = pool))]
    async fn run(&self, pool: SqlitePool, #[due] due: Due, #[tx] tx: &mut SqliteConnection) -> Result<()> {
        drop(pool);
        insert(&due.date()).execute(tx).await?;
        Ok(())
    }
}

#[tokio::test]
async fn methods_can_be_jobs_and_can_be_spawned() -> Outcome {
    let (url, _owner) = empty::sqlite().await?;
    let pool = SqlitePool::connect(&url).await?;
    sqlx::raw_sql(LEDGER).execute(&pool).await?;
    let (locks, _) = store_at("2026-06-01T12:00Z", &pool).await?;
    let mut service = Service { locks, pool: pool.clone(), runs: 0 };

    let calls = tokio::spawn(async move {
        service.exclusive().await?;
        service.run(service.pool.clone()).await?;
        Arc::new(service).shared().await
    });
    calls.await??;
    assert_eq!(entries(&pool).await?, ["2026-06-01", "exclusive 1", "shared 1"]);
    Ok(())
}
