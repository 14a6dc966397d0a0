//! Blocking calls beside, inside and around Tokio runtimes.

use std::{sync::mpsc, time::Duration};

use tokio::runtime::Handle;
use zklock::{
    Error, Locks,
    blocking::wait,
    sqlx::{self, SqliteConnection, SqlitePool},
    zk_lock,
};
use zklock_fixtures::{Outcome, SOON, empty};

use crate::{is_busy, kind};

#[test]
fn run_blocking_needs_a_timeout() {
    let error = Locks::memory().mutex("/a").run_blocking(|_| ()).unwrap_err();
    assert!(matches!(&error, Error::Config { reason } if reason.contains("cannot stop a thread")), "{error}");
}

#[test]
fn a_body_sees_only_the_runtime_of_its_caller() -> Outcome {
    let lock = Locks::memory().mutex("/a").timeout(None);
    let current =
        || lock.clone().run_blocking(|_| Handle::try_current().ok().map(|handle| handle.runtime_flavor()));
    assert_eq!(current()?, None);
    let runtime = tokio::runtime::Runtime::new()?;
    assert_eq!(runtime.block_on(async { current() })?, Some(runtime.handle().runtime_flavor()));
    Ok(())
}

#[tokio::test]
async fn g01_a_lock_inside_spawn_blocking_outlasts_a_cancelled_caller() -> Outcome {
    let lock = Locks::memory().mutex("/a").timeout(None);
    let ((started, has_started), (finish, may_finish)) = (tokio::sync::oneshot::channel(), mpsc::channel());
    let body = move |_: &_| (started.send(()), may_finish.recv_timeout(SOON));
    let inner = lock.clone();
    let caller = tokio::spawn(async { tokio::task::spawn_blocking(|| inner.run_blocking(body)).await });
    has_started.await?;
    caller.abort();
    assert!(caller.await.unwrap_err().is_cancelled());
    assert!(is_busy(&lock));
    finish.send(())?;
    Ok(lock.acquire().await?.release().await?)
}

#[tokio::test]
async fn timers_run_while_the_callers_only_thread_is_blocked() -> Outcome {
    let lock = Locks::memory().mutex("/a").timeout(None).wait(Duration::from_millis(1));
    let _holder = lock.clone().acquire().await?;
    assert_eq!(kind(&lock.run_blocking(|_| ())), "busy");
    let never = async { tokio::time::timeout(Duration::from_millis(1), std::future::pending::<()>()).await };
    assert!(wait(async { wait(never) }).is_err());
    Ok(())
}

#[test]
fn a_task_cannot_block_the_shared_thread() {
    let error = wait(async { tokio::spawn(async { wait(async {}) }).await }).unwrap_err();
    assert!(error.to_string().contains("use `.await` or `spawn_blocking`"), "{error}");
}

#[test]
fn wait_runs_a_transactional_call_and_its_work_after_the_commit() -> Outcome {
    #[zk_lock(path = "/a", timeout = "1m", transactional)]
    async fn create(committed: mpsc::Sender<()>, #[tx] tx: &mut SqliteConnection) -> Outcome {
        sqlx::raw_sql("CREATE TABLE notes AS SELECT 7 AS id").execute(&mut *tx).await?;
        Ok(zklock::after_commit(tx, async move { committed.send(()).unwrap() }).await?)
    }

    let ((url, _owner), (committed, has_committed)) = (wait(empty::sqlite())?, mpsc::channel());
    let pool = wait(SqlitePool::connect(&url))?;
    wait(wait(Locks::database(pool.clone()))?.scope(create(committed)))?;
    has_committed.recv_timeout(SOON)?;
    assert_eq!(wait(sqlx::query_scalar::<_, i32>("SELECT id FROM notes").fetch_one(&pool))?, 7);
    Ok(())
}
