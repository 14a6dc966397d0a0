//! Blocking calls beside, inside and around Tokio runtimes.

use std::{cell::OnceCell, sync::mpsc, thread, time::Duration};

use tokio::runtime::{Builder, Handle};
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
    assert!(
        matches!(&error, Error::Config { reason, .. } if reason.contains("cannot stop a thread")),
        "{error}"
    );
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
fn a_future_can_yield_while_it_blocks_a_task() -> Outcome {
    for mut builder in [Builder::new_current_thread(), Builder::new_multi_thread()] {
        let (runtime, (sender, finished)) = (builder.build()?, mpsc::channel());
        let pause = async || tokio::time::sleep(Duration::from_millis(1)).await;
        let yields = async move {
            for _ in 0..1000 {
                tokio::task::yield_now().await;
            }
            pause().await;
            // An inner call must not hide that the outer future has yielded.
            tokio::join!(biased; tokio::task::yield_now(), async { wait(pause()) });
        };
        let task = runtime.spawn(async move {
            wait(yields);
            sender.send(())
        });
        thread::spawn(move || runtime.block_on(task).is_ok());
        finished.recv_timeout(SOON)?;
    }
    Ok(())
}

#[tokio::test]
async fn a_call_that_blocks_a_task_does_not_spin() {
    let mut polls = 0;
    wait(async {
        let mut pause = std::pin::pin!(tokio::time::sleep(Duration::from_millis(100)));
        let counted = std::future::poll_fn(|context| {
            polls += 1;
            pause.as_mut().poll(context)
        });
        counted.await;
    });
    assert!(polls <= 3, "{polls}");
}

#[test]
fn a_lock_on_the_shared_thread_is_refused() -> Outcome {
    let lock = Locks::memory().mutex("/a").timeout(None);
    assert_eq!(kind(&wait(async { tokio::spawn(async { lock.run_blocking(|_| ()) }).await })?), "config");
    Ok(())
}

#[test]
fn a_lock_in_the_destructor_of_a_thread_local_does_not_abort() -> Outcome {
    struct LocksOnDrop(zklock::Lock, mpsc::Sender<&'static str>);
    impl Drop for LocksOnDrop {
        fn drop(&mut self) {
            _ = self.1.send(kind(&self.0.clone().run_blocking(|_| ())));
        }
    }
    thread_local!(static LAST: OnceCell<LocksOnDrop> = const { OnceCell::new() });

    if !zklock_fixtures::alone() {
        return Ok(());
    }
    let (lock, (sender, results)) = (Locks::memory().mutex("/a").timeout(None), mpsc::channel());
    thread::spawn(move || {
        LAST.with(|last| _ = last.set(LocksOnDrop(lock.clone(), sender)));
        lock.run_blocking(|_| ())
    });
    // The platform decides whether Tokio's thread-local variable is destroyed first.
    assert!(["ok", "config"].contains(&results.recv_timeout(SOON)?));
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
