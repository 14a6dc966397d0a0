//! A service that increments a counter with a separate read and write.
//!
//! This file is compiled once for each database.

#![allow(dead_code, reason = "each executable uses only some of these helpers")]

use std::{env, sync::Arc, time::Duration};

use sqlx::{AssertSqlSafe, Pool, pool::PoolOptions};
use tokio::task::JoinSet;
use zklock::{Locks, zk_lock};
use zklock_fixtures::{
    Outcome, Problem,
    child::{Child, hear, say},
    process::{DATABASE, MODE, SESSION},
};

use super::Database;

type Connection = <Database as sqlx::Database>::Connection;

pub(super) struct Counter {
    pub(super) locks: Locks,
    pool: Pool<Database>,
}

impl Counter {
    pub(super) async fn create(url: &str) -> Outcome<Self> {
        let counter = Self::open(url, Duration::from_secs(10)).await?;
        let tables = "CREATE TABLE counter (value BIGINT NOT NULL); INSERT INTO counter VALUES (0); \
                      CREATE TABLE log (value BIGINT NOT NULL)";
        sqlx::raw_sql(tables).execute(&counter.pool).await?;
        Ok(counter)
    }

    pub(super) async fn open(url: &str, session: Duration) -> Outcome<Self> {
        let pool = PoolOptions::new().max_connections(4).connect(url).await?;
        let locks = Locks::database(pool.clone()).session_timeout(session).default_wait(None);
        Ok(Self { locks: locks.default_timeout(Duration::from_mins(1)).await?, pool })
    }

    /// Returns the counter, after checking that no two calls have read the same value.
    pub(super) async fn value(&self) -> Outcome<i64> {
        let value: i64 = sqlx::query_scalar("SELECT value FROM counter").fetch_one(&self.pool).await?;
        let log: Vec<i64> =
            sqlx::query_scalar("SELECT value FROM log ORDER BY value").fetch_all(&self.pool).await?;
        assert_eq!(log, (0..value).collect::<Vec<_>>(), "an update was lost");
        Ok(value)
    }

    #[zk_lock(path = "/counter", locks = self.locks, transactional)]
    pub(super) async fn add(&self, fails: bool, #[tx] tx: &mut Connection) -> Result<(), Problem> {
        add(tx, fails).await
    }

    /// Uses its own unfenced transaction, so only the queue entry keeps it apart from other calls.
    #[zk_lock(path = "/counter", locks = self.locks)]
    async fn add_by_hand(&self, fails: bool) -> Result<(), Problem> {
        let mut tx = self.pool.begin().await?;
        let added = add(&mut tx, fails).await;
        if added.is_ok() {
            tx.commit().await?;
        } else {
            tx.rollback().await?;
        }
        added
    }

    /// Increments the counter, then blocks its thread until the parent sends a line. Does nothing
    /// and returns `false` if the lock does not have the form that `is_queued` asks for.
    #[zk_lock(path = "/counter", timeout = limit, locks = self.locks, transactional)]
    async fn add_and_block(
        &self,
        is_queued: bool,
        limit: Duration,
        #[tx] tx: &mut Connection,
    ) -> Result<bool, Problem> {
        let rows: i64 = sqlx::query_scalar("SELECT count(*) FROM zklock_line").fetch_one(&mut *tx).await?;
        if is_queued != (rows > 0) {
            return Ok(false);
        }
        add(tx, false).await?;
        say("written");
        hear().map_err(|_| Problem::Own("the parent is gone"))?;
        Ok(true)
    }

    async fn block(&self, is_queued: bool, limit: Duration) -> Result<(), Problem> {
        if is_queued {
            let guard = self.locks.mutex("/counter").timeout(limit).acquire().await?;
            return guard.run(self.add_and_block(true, limit)).await?.map(drop);
        }
        // Retry, because a call falls back to a queue entry while the previous entry is still there
        // or the pool has no idle connection.
        while !self.add_and_block(false, limit).await? {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Runs four tasks, which together make `calls` successful calls and as many failing ones.
    async fn count(self: &Arc<Self>, is_queued: bool, calls: u64) -> Outcome {
        let mut tasks = JoinSet::new();
        for task in 0..4 {
            let counter = self.clone();
            tasks.spawn(async move {
                for fails in (task..calls).step_by(4).flat_map(|_| [true, false]) {
                    let added =
                        if is_queued { counter.add_by_hand(fails).await } else { counter.add(fails).await };
                    assert!(
                        matches!((&added, fails), (Ok(()), false) | (Err(Problem::Own(_)), true)),
                        "{added:?}"
                    );
                }
            });
        }
        while let Some(done) = tasks.join_next().await {
            done?;
        }
        Ok(())
    }
}

async fn add(tx: &mut Connection, fails: bool) -> Result<(), Problem> {
    let value: i64 = sqlx::query_scalar("SELECT value FROM counter").fetch_one(&mut *tx).await?;
    let text = format!("INSERT INTO log VALUES ({value}); UPDATE counter SET value = {value} + 1");
    sqlx::raw_sql(AssertSqlSafe(text)).execute(tx).await?;
    if fails { Err(Problem::Own("the body failed")) } else { Ok(()) }
}

/// Starts a child process and waits until it is connected. `form` is `transaction` or `row`. The
/// child accepts the commands `count <calls>` and `block <timeout in seconds>`.
pub(super) fn start(url: &str, form: &str, session: Duration) -> Outcome<Child> {
    let session = session.as_millis().to_string();
    let child = Child::start("forms", &[(DATABASE, url), (MODE, form), (SESSION, &session)])?;
    child.says("ready")?;
    Ok(child)
}

pub(crate) async fn child(url: &str) -> Outcome {
    let counter = Arc::new(Counter::open(url, Duration::from_millis(env::var(SESSION)?.parse()?)).await?);
    let is_queued = env::var(MODE)? == "row";
    say("ready");
    match hear()?.split_once(' ') {
        Some(("count", calls)) => counter.count(is_queued, calls.parse()?).await?,
        Some(("block", limit)) => {
            say(&format!("{:?}", counter.block(is_queued, Duration::from_secs(limit.parse()?)).await));
        }
        order => return Err(format!("{order:?} is no order").into()),
    }
    counter.locks.close().await;
    say("done");
    Ok(())
}
