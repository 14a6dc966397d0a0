use std::{
    future::{poll_fn, ready},
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicI64, Ordering},
    },
    task::Poll,
    time::Duration,
};

use anyhow::{Result, ensure};
use sea_orm::TransactionTrait;
use tokio::sync::oneshot;
use zklock::{
    Error, Locks, SeaOrmTx, TestTransaction, after_commit,
    sqlx::{self, AssertSqlSafe, Connection as _, Pool, Transaction},
    zk_lock,
};
use zklock_fixtures::PATIENCE;
use zklock_testkit::wait_until;

use super::{Connection, Database, empty_database};

/// Writes numbered orders, and registers work that records each number.
pub(super) struct Mailer {
    pub(super) locks: Locks,
    pub(super) pool: Pool<Database>,
    last_id: AtomicI64,
    done: Arc<Mutex<Vec<i64>>>,
}

impl Mailer {
    pub(super) async fn open(url: &str, has_locks_in_database: bool) -> Result<Self> {
        let pool = Pool::<Database>::connect(url).await?;
        sqlx::raw_sql("CREATE TABLE orders (id BIGINT NOT NULL)").execute(&pool).await?;
        let locks = if has_locks_in_database {
            Locks::database(pool.clone())
        } else {
            Locks::builder("memory:").pool(pool.clone())
        };
        Ok(Self { locks: locks.default_timeout(None).await?, pool, last_id: 0.into(), done: Arc::default() })
    }

    pub(super) async fn write(&self, tx: &mut Connection) -> Result<()> {
        let (id, done) = (self.last_id.fetch_add(1, Ordering::Relaxed) + 1, self.done.clone());
        after_commit(tx, async move { done.lock().expect("no panic").push(id) }).await?;
        sqlx::raw_sql(AssertSqlSafe(format!("INSERT INTO orders VALUES ({id})"))).execute(tx).await?;
        Ok(())
    }

    /// Drops `call` at the wake-up with the number `wakes`, counted from the start of its `write`.
    /// With `polls_again`, the call first handles that wake-up.
    async fn drop_after<F: Future>(&self, mut wakes: u32, polls_again: bool, call: F) -> Option<F::Output> {
        let (mut call, before) = (pin!(call), self.last_id.load(Ordering::Relaxed));
        poll_fn(|context| {
            let has_written = self.last_id.load(Ordering::Relaxed) > before;
            let is_due = has_written && wakes == 0;
            wakes = wakes.saturating_sub(has_written.into());
            if (polls_again || !is_due)
                && let Poll::Ready(output) = call.as_mut().poll(context)
            {
                return Poll::Ready(Some(output));
            }
            if is_due { Poll::Ready(None) } else { Poll::Pending }
        })
        .await
    }

    /// Checks that the work has run for exactly the committed orders, and returns their numbers.
    pub(super) async fn close(&self) -> Result<Vec<i64>> {
        assert!(self.locks.shutdown(PATIENCE).await);
        let mut done = self.done.lock().expect("no panic").clone();
        done.sort_unstable();
        let committed: Vec<i64> =
            sqlx::query_scalar("SELECT id FROM orders ORDER BY id").fetch_all(&self.pool).await?;
        assert_eq!(done, committed);
        Ok(done)
    }

    #[zk_lock(path = "/outer", locks = self.locks, transactional(isolation = "read committed"))]
    pub(super) async fn run(
        &self,
        body: impl AsyncFnOnce(&mut Connection) -> Result<()>,
        #[tx] tx: &mut Connection,
    ) -> Result<()> {
        body(tx).await
    }

    #[zk_lock(path = "/outer", once(name = "order", key = "{key}"), locks = self.locks, transactional)]
    pub(super) async fn order(&self, key: u32, #[tx] tx: &mut Transaction<'_, Database>) -> Result<()> {
        self.write(tx).await
    }

    /// Writes one order in each of `levels` nested calls. The outermost fails unless `succeeds`.
    #[zk_lock(path = "/inner/{levels}", locks = self.locks, transactional)]
    pub(super) async fn join(
        &self,
        levels: u8,
        succeeds: bool,
        #[tx(join)] tx: &mut Connection,
    ) -> Result<()> {
        self.write(tx).await?;
        if levels > 1 {
            Box::pin(self.join(levels - 1, true, &mut *tx)).await?;
        }
        ensure!(succeeds, "declined");
        Ok(())
    }

    #[zk_lock(path = "/until", locks = self.locks, until_commit = tx)]
    pub(super) async fn until(&self, tx: &mut Connection) -> Result<()> {
        self.write(tx).await
    }

    #[zk_lock(path = "/outer", locks = self.locks, transactional(isolation = "read committed"))]
    async fn with_orm(&self, #[tx] db: &mut SeaOrmTx<'_, Database>) -> Result<()> {
        let mut savepoint = db.begin().await?;
        assert_refused(self.write(savepoint.connection().await?).await, "savepoint");
        assert_refused(self.join(1, true, savepoint.connection().await?).await, "savepoint");
        drop(savepoint);
        self.write(db.connection().await?).await
    }
}

pub(super) fn assert_refused(result: Result<()>, text: &str) {
    let error = result.expect_err("the work is refused");
    assert!(
        matches!(error.downcast_ref(), Some(Error::Config { reason, .. }) if reason.contains(text)),
        "{error}"
    );
}

#[tokio::test]
async fn the_work_runs_exactly_if_a_dropped_call_has_committed() -> Result<()> {
    for has_locks_in_database in [true, false] {
        let (url, _database) = empty_database().await?;
        let mailer = Mailer::open(&url, has_locks_in_database).await?;
        for wakes in 0.. {
            let mut has_returned = true;
            for polls_again in [false, true] {
                let id = mailer.last_id.load(Ordering::Relaxed);
                let call = mailer.order(u32::try_from(id)?);
                has_returned &= mailer.drop_after(wakes, polls_again, call).await.transpose()?.is_some();
            }
            if has_returned {
                break;
            }
        }
        mailer.close().await?;
    }
    Ok(())
}

#[tokio::test]
async fn the_work_runs_exactly_if_the_writes_of_a_dropped_joined_call_are_committed() -> Result<()> {
    let (url, _database) = empty_database().await?;
    let mailer = Mailer::open(&url, false).await?;
    for wakes in 0.. {
        let mut has_returned = false;
        let outer = mailer.run(async |tx| {
            has_returned =
                mailer.drop_after(wakes, true, mailer.join(1, true, &mut *tx)).await.transpose()?.is_some();
            Ok(())
        });
        if let Err(error) = outer.await {
            assert!(!has_returned && zklock::is_retryable(&*error), "{error}");
        }
        if has_returned {
            break;
        }
    }
    assert!(!mailer.close().await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn a_rollback_or_a_repeat_runs_no_work() -> Result<()> {
    let (url, _database) = empty_database().await?;
    let mailer = Mailer::open(&url, true).await?;
    for commits in [false, true] {
        let call = mailer.run(async |tx| {
            mailer.write(tx).await?;
            assert_eq!(mailer.join(2, false, &mut *tx).await.unwrap_err().to_string(), "declined");
            mailer.join(2, true, &mut *tx).await?;
            assert!(mailer.done.lock().unwrap().is_empty());
            ensure!(commits);
            Ok(())
        });
        assert_eq!(call.await.is_ok(), commits);
    }
    wait_until(PATIENCE, "the work, in order", async || *mailer.done.lock().unwrap() == [6, 9, 10]).await?;
    let mailer = Arc::new(mailer);
    for mailer in [mailer.clone(), mailer.clone()] {
        tokio::spawn(async move { mailer.order(1).await }).await??;
    }
    assert_eq!(mailer.close().await?, [6, 9, 10, 11]);
    Ok(())
}

#[tokio::test]
async fn registering_fails_where_zklock_would_not_learn_the_outcome() -> Result<()> {
    let (url, _database) = empty_database().await?;
    let mailer = Mailer::open(&url, false).await?;
    mailer
        .run(async |tx| {
            assert_refused(mailer.write(&mut *mailer.pool.acquire().await?).await, "that zklock commits");
            let mut savepoint = tx.begin().await?;
            assert_refused(mailer.write(&mut savepoint).await, "savepoint");
            assert_refused(mailer.join(1, true, &mut savepoint).await, "savepoint");
            drop(savepoint);
            mailer.write(tx).await
        })
        .await?;
    mailer.with_orm().await?;
    assert_eq!(mailer.close().await?, [4, 7]);
    Ok(())
}

#[tokio::test]
async fn a_test_transaction_runs_the_work_of_the_calls_that_succeed() -> Result<()> {
    let (url, _database) = empty_database().await?;
    let mailer = Mailer::open(&url, false).await?;
    let test = TestTransaction::begin(&mailer.pool).await?;
    let locks = Locks::builder("memory:").default_timeout(None).test_transaction(&test).await?;
    let mailer = Mailer { locks, ..mailer };
    mailer.order(1).await?;
    mailer.order(1).await?;
    for commits in [false, true] {
        let call = mailer.run(async |tx| {
            assert_eq!(mailer.join(1, false, &mut *tx).await.unwrap_err().to_string(), "declined");
            mailer.join(1, true, &mut *tx).await?;
            ensure!(commits);
            Ok(())
        });
        assert_eq!(call.await.is_ok(), commits);
    }
    assert!(mailer.locks.shutdown(PATIENCE).await);
    assert_eq!(*mailer.done.lock().unwrap(), [1, 5]);
    Ok(())
}

#[tokio::test]
async fn until_commit_can_register_work_in_a_transaction_of_zklock() -> Result<()> {
    let (url, _database) = empty_database().await?;
    let mailer = Mailer::open(&url, false).await?;
    mailer.run(async |tx| mailer.until(tx).await).await?;
    assert_eq!(mailer.close().await?, [1]);
    Ok(())
}

#[zk_lock(path = "/outer")]
async fn lock_again(has_locked: oneshot::Sender<()>) -> Result<bool> {
    Ok(has_locked.send(()).is_ok())
}

#[tokio::test]
async fn failed_work_affects_nothing_else_and_shutdown_waits_for_the_rest() -> Result<()> {
    for finishes in [true, false] {
        let (url, _database) = empty_database().await?;
        let mailer = Mailer::open(&url, false).await?;
        let ((has_locked, locked), (proceed, gate)) = (oneshot::channel(), oneshot::channel::<()>());
        let call = mailer.run(async |tx| {
            after_commit(tx, ready(Err::<(), _>("the cache is down"))).await?;
            after_commit(tx, async { assert_eq!("this work", "panics") }).await?;
            after_commit(tx, lock_again(has_locked)).await?;
            after_commit(tx, gate).await?;
            mailer.write(tx).await
        });
        mailer.locks.scope(call).await?;
        locked.await?;
        wait_until(PATIENCE, "the release", async || mailer.locks.snapshot().held.is_empty()).await?;
        if finishes {
            let (done, ()) = tokio::join!(biased; mailer.close(), async { drop(proceed) });
            assert_eq!(done?, [1]);
        } else {
            assert!(!mailer.locks.shutdown(Duration::ZERO).await);
        }
    }
    Ok(())
}

#[tokio::test]
async fn the_work_can_take_locks_during_a_shutdown() -> Result<()> {
    let (url, _database) = empty_database().await?;
    let mailer = Mailer::open(&url, false).await?;
    let ((has_locked, locked), (proceed, gate)) = (oneshot::channel(), oneshot::channel::<()>());
    let call = mailer.run(async |tx| {
        after_commit(tx, gate).await?;
        Ok(after_commit(tx, lock_again(has_locked)).await?)
    });
    mailer.locks.scope(call).await?;
    let (has_finished, ()) = tokio::join!(biased; mailer.locks.shutdown(PATIENCE), async { drop(proceed) });
    assert!(has_finished);
    assert!(locked.await.is_ok(), "the work did not get its lock");
    Ok(())
}

#[zk_lock(path = "/inner", locks = locks, transactional)]
async fn report_held_locks(
    locks: &Locks,
    held: oneshot::Sender<usize>,
    #[tx(join)] tx: &mut Connection,
) -> Result<()> {
    let locks = locks.clone();
    Ok(after_commit(tx, async move { held.send(locks.snapshot().held.len()) }).await?)
}

#[tokio::test]
async fn the_work_starts_after_the_locks_are_released() -> Result<()> {
    let (url, _database) = empty_database().await?;
    let mailer = Mailer::open(&url, true).await?;
    let (sender, held) = oneshot::channel();
    let body = async |tx: &mut Connection| report_held_locks(&mailer.locks, sender, tx).await;
    let mut call = pin!(mailer.run(body));
    // The caller is slow to handle each wake-up, so a task that the commit has spawned gets to run first.
    while poll_fn(|context| Poll::Ready(call.as_mut().poll(context))).await?.is_pending() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(held.await?, 0);
    Ok(())
}
