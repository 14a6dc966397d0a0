//! One process of a service that counts in PostgreSQL, and the variables that configure such a child.

#![allow(dead_code, reason = "each executable uses only some of these helpers")]

use std::{env, time::Duration};

use zklock::{
    Guard, Locks,
    sqlx::{self, PgConnection, PgPool, postgres::PgPoolOptions},
    zk_lock,
};
use zklock_fixtures::{
    Outcome, Problem,
    child::{hear, say},
};

pub(crate) const URL: &str = "ZKLOCK_TEST_CHILD_URL";
pub(crate) const DATABASE: &str = "ZKLOCK_TEST_CHILD_DATABASE";
pub(crate) const SESSION: &str = "ZKLOCK_TEST_CHILD_SESSION";
pub(crate) const MODE: &str = "ZKLOCK_TEST_CHILD_MODE";
pub(crate) const ROUNDS: &str = "ZKLOCK_TEST_CHILD_ROUNDS";

/// The locks and the pool of one process. Both the parent and the children use it.
pub(crate) struct Process {
    pub(crate) locks: Locks,
    pub(crate) pool: PgPool,
}

impl Process {
    pub(crate) async fn open(url: &str, database: &str, session: Duration) -> Outcome<Self> {
        let pool = PgPoolOptions::new().max_connections(4).connect(database).await?;
        let locks = if url == database {
            Locks::database(pool.clone())
        } else {
            Locks::builder(url).pool(pool.clone())
        };
        let locks = locks.session_timeout(session).default_wait(None);
        Ok(Self { locks: locks.connect().await?, pool })
    }

    pub(crate) async fn of_child() -> Outcome<Self> {
        let session = Duration::from_millis(env::var(SESSION)?.parse()?);
        Self::open(&env::var(URL)?, &env::var(DATABASE)?, session).await
    }

    #[zk_lock(path = "/counter", timeout = "60s", locks = self.locks, transactional)]
    pub(crate) async fn increment_fair(
        &self,
        #[tx] tx: &mut PgConnection,
        #[guard] guard: &Guard,
    ) -> Result<(), Problem> {
        increment(self, tx, guard).await
    }

    #[zk_lock(path = "/counter", timeout = "60s", locks = self.locks, transactional(unfenced))]
    pub(crate) async fn increment_fair_unfenced(
        &self,
        #[tx] tx: &mut PgConnection,
        #[guard] guard: &Guard,
    ) -> Result<(), Problem> {
        increment(self, tx, guard).await
    }

    #[zk_lock(path = "/counter", fair = false, timeout = "60s", locks = self.locks, transactional(unfenced))]
    pub(crate) async fn increment_unfair_unfenced(
        &self,
        #[tx] tx: &mut PgConnection,
        #[guard] guard: &Guard,
    ) -> Result<(), Problem> {
        increment(self, tx, guard).await
    }

    /// Writes a row, then waits for a line from the parent. The `timeout` exceeds the session timeout,
    /// so that the next holder arrives while the transaction of a paused process is still open.
    #[zk_lock(path = "/row", timeout = "8s", locks = self.locks, transactional)]
    pub(crate) async fn write_and_wait(
        &self,
        by: &'static str,
        #[tx] tx: &mut PgConnection,
    ) -> Result<(), Problem> {
        write_and_wait(tx, by).await
    }

    #[zk_lock(path = "/row", timeout = "8s", locks = self.locks, transactional(unfenced))]
    pub(crate) async fn write_and_wait_unfenced(
        &self,
        by: &'static str,
        #[tx] tx: &mut PgConnection,
    ) -> Result<(), Problem> {
        write_and_wait(tx, by).await
    }

    #[zk_lock(path = "/row", timeout = "60s", locks = self.locks, transactional)]
    pub(crate) async fn write(&self, by: &'static str, #[tx] tx: &mut PgConnection) -> Result<(), Problem> {
        sqlx::query("INSERT INTO writes (writer) VALUES ($1)").bind(by).execute(&mut *tx).await?;
        sqlx::query("UPDATE counter SET value = value + 1").execute(&mut *tx).await?;
        Ok(())
    }
}

/// Increments the counter with a separate read and write, so that overlapping calls lose updates.
pub(crate) async fn increment(
    process: &Process,
    tx: &mut PgConnection,
    guard: &Guard,
) -> Result<(), Problem> {
    let value: i64 = sqlx::query_scalar("SELECT value FROM counter").fetch_one(&mut *tx).await?;
    // Wait until the previous holder's node is deleted, so that our entry is first in the queue. A
    // handover within a process happens before that delete.
    while process.locks.snapshot().deletes.pending > 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let queue = process.locks.inspect(guard.path()).await?;
    let holder = queue.first().map_or_else(String::new, |holder| holder.name.clone());
    sqlx::query("INSERT INTO log (value, token, node) VALUES ($1, $2, $3)")
        .bind(value)
        .bind(guard.fencing_token().to_string())
        .bind(holder)
        .execute(&mut *tx)
        .await?;
    sqlx::query("UPDATE counter SET value = $1").bind(value + 1).execute(&mut *tx).await?;
    Ok(())
}

pub(crate) async fn write_and_wait(tx: &mut PgConnection, by: &'static str) -> Result<(), Problem> {
    sqlx::query("INSERT INTO writes (writer) VALUES ($1)").bind(by).execute(&mut *tx).await?;
    sqlx::query("UPDATE counter SET value = value + 1").execute(&mut *tx).await?;
    say("written");
    // Block the thread, so that the call goes straight to its commit when the stopped process
    // resumes.
    hear().map_err(|_| Problem::Own("the parent is gone"))?;
    Ok(())
}

pub(crate) async fn tables(process: &Process) -> Outcome {
    for text in [
        "CREATE TABLE counter (value bigint NOT NULL)",
        "INSERT INTO counter VALUES (0)",
        "CREATE TABLE log (value bigint NOT NULL, token text NOT NULL, node text NOT NULL)",
        "CREATE TABLE writes (writer text NOT NULL)",
    ] {
        sqlx::query(text).execute(&process.pool).await?;
    }
    Ok(())
}
