//! Tests of nested calls, most of all of the inner locks that the transaction of an outer call keeps.

#![allow(clippy::large_futures, reason = "the tests nest several locked calls")]

mod deadlines;
mod full_pooler;
mod guards;
mod inner_commits;
mod innodb_costs;
mod live_guards;
mod lost_transaction;
mod moved_calls;
mod read_committed;
mod refused_calls;
mod rules;
mod sea_orm_hooks;
mod shared_locks;
mod stale_snapshots;
mod takeovers;
mod turns;

use tempfile::TempDir;
use zklock::{
    Database, Locks,
    sqlx::{PgPool, Transaction},
    zk_lock,
};
use zklock_fixtures::{Outcome, Problem, chroot, patient};
use zklock_testkit::{MariaDb, Postgres, Redis};

type Called<T = ()> = Result<T, Problem>;

/// Runs `body` in a transaction that may last a day.
#[zk_lock(path = "/outer", timeout = "24h", locks = locks, transactional(isolation = "read committed"))]
async fn outer<DB: Database, T>(
    locks: &Locks,
    body: impl AsyncFnOnce(&mut Transaction<'_, DB>) -> Called<T>,
    #[tx] tx: &mut Transaction<'_, DB>,
) -> Called<T> {
    Box::pin(body(tx)).await
}

/// Runs `work` under a lock that names no connection.
#[zk_lock(path = "/{name}", locks = locks)]
async fn kept(locks: &Locks, name: &str, work: impl Future<Output = Called>) -> Called {
    work.await
}

#[zk_lock(path = "/inner", locks = locks)]
async fn unnamed(locks: &Locks) -> Called {
    Ok(())
}

#[zk_lock(path = "/inner", locks = locks, transactional)]
async fn joined<DB: Database>(locks: &Locks, #[tx(join)] _tx: &mut Transaction<'_, DB>) -> Called {
    Ok(())
}

async fn postgres_url() -> Outcome<String> {
    Ok(Postgres::shared().await?.create_database("kept").await?)
}

async fn mariadb_url() -> Outcome<String> {
    Ok(MariaDb::shared().await?.create_database("kept").await?)
}

fn sqlite_url(folder: &TempDir) -> String {
    format!("sqlite://{}?mode=rwc", folder.path().join("kept.db").display())
}

/// Runs `test` with the locks in each store, and the transactions on PostgreSQL.
async fn on_every_store(test: impl AsyncFn(&Locks) -> Outcome) -> Outcome {
    let (folder, zookeeper, redis) = (tempfile::tempdir()?, chroot().await?, Redis::shared().await?);
    let redis_url = redis.new_database();
    redis.backdate(&redis_url)?;
    let others =
        ["memory:".to_owned(), mariadb_url().await?, sqlite_url(&folder), zookeeper.url(), redis_url];
    for store in others.iter().map(Some).chain([None]) {
        let database = postgres_url().await?;
        let store = store.unwrap_or(&database);
        println!("the locks are in {store}");
        let locks = patient(store).pool(PgPool::connect(&database).await?).await?;
        test(&locks).await?;
        locks.close().await;
    }
    Ok(())
}
