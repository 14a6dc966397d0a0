//! Lost `after_commit` work is logged with its path, and `shutdown` reports the loss.

use std::{
    future::{pending, ready},
    time::Duration,
};

use tokio::{runtime::Runtime, sync::oneshot};
use zklock::{
    Error, Locks, after_commit,
    sqlx::{self, PgConnection, PgPool},
};
use zklock_fixtures::{
    Outcome, PATIENCE, expect_that, in_time, log,
    runtimes::{threaded, worker},
    with_long_limits,
};
use zklock_testkit::{Direction, Postgres, Proxy, Request, Rule};

const COMMITTED: &str = "was committed, but its `after_commit` work was dropped";
const UNKNOWN: &str = "may have been committed, but its `after_commit` work was dropped";

#[test]
fn reports_work_that_was_never_polled() -> Outcome {
    let proxied = ProxiedLocks::open("/mail/unpolled")?;
    worker()?.block_on(proxied.order(async |tx| Ok(after_commit(tx, ready(())).await?)))?;
    proxied.assert_loss(COMMITTED);
    Ok(())
}

#[test]
fn reports_work_that_was_waiting_for_the_release() -> Outcome {
    let (proxied, worker) = (ProxiedLocks::open("/mail/unreleased")?, worker()?);
    worker.block_on(proxied.order(async |tx| {
        proxied.store.black_hole(Direction::Both);
        Ok(after_commit(tx, ready(())).await?)
    }))?;
    worker.block_on(tokio::task::yield_now());
    drop(worker);
    proxied.store.let_through();
    proxied.assert_loss(COMMITTED);
    Ok(())
}

#[test]
fn reports_work_that_was_in_the_first_of_two_pieces() -> Outcome {
    for (path, runtime) in [("/mail/begun/single", worker()?), ("/mail/begun/threaded", threaded()?)] {
        let (proxied, (start, started)) = (ProxiedLocks::open(path)?, oneshot::channel());
        runtime.block_on(proxied.order(async |tx| {
            let endless = async move {
                start.send(()).unwrap();
                pending::<()>().await;
            };
            after_commit(tx, endless).await?;
            Ok(after_commit(tx, ready(())).await?)
        }))?;
        runtime.block_on(in_time(started))?;
        drop(runtime);
        proxied.assert_loss(COMMITTED);
    }
    Ok(())
}

#[test]
fn reports_work_whose_commit_was_in_flight() -> Outcome {
    let proxied = ProxiedLocks::open("/mail/in-flight")?;
    proxied.end_worker_at(|database| database.hold_reply(Request::Commit, 1))?;
    proxied.assert_loss(UNKNOWN);
    Ok(())
}

#[test]
fn reports_work_whose_commit_has_an_unknown_outcome() -> Outcome {
    let (proxied, mut fault) =
        (ProxiedLocks::open_with_grace("/mail/unknown", Duration::from_secs(1))?, None);
    let result = proxied.main.block_on(proxied.order(async |tx| {
        fault = Some(proxied.database.swallow_reply(Request::Commit, 1));
        proxied.database.refuse();
        Ok(after_commit(tx, ready(())).await?)
    }));
    assert!(matches!(result.unwrap_err().downcast_ref(), Some(Error::CommitUnknown { .. })));
    proxied.database.heal()?;
    proxied.assert_loss(UNKNOWN);
    Ok(())
}

#[test]
fn reports_work_that_is_pending_at_the_limit_of_a_shutdown() -> Outcome {
    let proxied = ProxiedLocks::open("/mail/late")?;
    proxied.main.block_on(proxied.order(async |tx| Ok(after_commit(tx, pending::<()>()).await?)))?;
    assert!(!proxied.main.block_on(proxied.locks.shutdown(Duration::ZERO)));
    assert_eq!(log::count(&[proxied.path, "closed before all `after_commit` work"]), 1);
    Ok(())
}

#[test]
fn reports_work_that_is_pending_at_close() -> Outcome {
    let (proxied, worker) = (ProxiedLocks::open("/mail/closed")?, worker()?);
    worker.block_on(proxied.order(async |tx| Ok(after_commit(tx, pending::<()>()).await?)))?;
    proxied.main.block_on(proxied.locks.close());
    assert_eq!(log::count(&[proxied.path, "closed before all `after_commit` work"]), 1);
    drop(worker);
    proxied.assert_loss(COMMITTED);
    Ok(())
}

#[test]
fn a_runtime_that_ends_just_before_commit_loses_no_work() -> Outcome {
    let proxied = ProxiedLocks::open("/mail/uncommitted")?;
    proxied.end_worker_at(|database| database.hold_reply("RELEASE", 1))?;
    proxied.assert_no_loss();
    Ok(())
}

#[test]
fn a_failed_body_or_a_refused_commit_loses_no_work() -> Outcome {
    let proxied = ProxiedLocks::open("/mail/rolled-back")?;
    let fails_at_commit = "CREATE TABLE t (id int UNIQUE INITIALLY DEFERRED); INSERT INTO t VALUES (1), (1)";
    for statement in ["SELECT 1 / 0", fails_at_commit] {
        let call = proxied.order(async |tx| {
            after_commit(tx, pending::<()>()).await?;
            sqlx::raw_sql(statement).execute(tx).await?;
            Ok(())
        });
        proxied.main.block_on(call).unwrap_err();
    }
    proxied.assert_no_loss();
    Ok(())
}

#[test]
fn work_that_fails_or_finishes_just_before_its_runtime_ends_is_not_lost() -> Outcome {
    let (proxied, (finish, finished)) = (ProxiedLocks::open("/mail/finished")?, oneshot::channel());
    // With this interval, `block_on` returns before the runtime polls another task.
    let worker = tokio::runtime::Builder::new_current_thread().event_interval(1).enable_all().build()?;
    worker.block_on(proxied.order(async |tx| {
        after_commit(tx, ready(Err::<(), _>("no paper"))).await?;
        after_commit(tx, async { assert_eq!("ink", "no ink") }).await?;
        Ok(after_commit(tx, async move { finish.send(()).unwrap() }).await?)
    }))?;
    worker.block_on(in_time(finished))?;
    drop(worker);
    for cause in ["no paper", "no ink"] {
        assert_eq!(log::count(&[proxied.path, "`after_commit` work failed", cause]), 1);
    }
    proxied.assert_no_loss();
    Ok(())
}

/// A `Locks` that reaches its store and its database through separate proxies.
struct ProxiedLocks {
    path: &'static str,
    locks: Locks,
    store: Proxy,
    database: Proxy,
    main: Runtime,
}

impl ProxiedLocks {
    fn open(path: &'static str) -> Outcome<Self> {
        Self::open_with_grace(path, PATIENCE)
    }

    fn open_with_grace(path: &'static str, grace: Duration) -> Outcome<Self> {
        log::start();
        let main = threaded()?;
        let (locks, store, database) = main.block_on(async {
            let url = Postgres::shared().await?.create_database("work").await?;
            let (store, database) = (Proxy::start(&url).await?, Proxy::start(&url).await?);
            let pool = PgPool::connect(&database.url(&url)).await?;
            let builder = with_long_limits(&store.url(&url)).transaction_locks(false).grace(grace);
            Outcome::Ok((builder.pool(pool).await?, store, database))
        })?;
        Ok(Self { path, locks, store, database, main })
    }

    async fn order(&self, body: impl AsyncFnOnce(&mut PgConnection) -> Outcome) -> Outcome {
        in_time(self.locks.mutex(self.path).transaction(body)).await
    }

    /// Makes a call with work, sets up `fault` in its body, and ends its runtime when that fault fires.
    fn end_worker_at(&self, fault: impl FnOnce(&Proxy) -> Rule) -> Outcome {
        let rule = std::cell::OnceCell::new();
        let call = self.order(async |tx| {
            rule.get_or_init(|| fault(&self.database));
            Ok(after_commit(tx, ready(())).await?)
        });
        worker()?.block_on(async {
            tokio::select! {
                result = call => Err(format!("the call returned {result:?}").into()),
                () = expect_that("the fault", || rule.get().is_some_and(Rule::has_fired)) => Ok(()),
            }
        })
    }

    fn assert_loss(&self, message: &str) {
        assert_eq!(log::count(&["ERROR", self.path, message]), 1, "{:?}", log::lines_with(&[self.path]));
        assert!(!self.main.block_on(self.locks.shutdown(PATIENCE)));
        assert_eq!(log::count(&[self.path, "dropped"]), 1);
    }

    fn assert_no_loss(&self) {
        assert!(self.main.block_on(self.locks.shutdown(PATIENCE)));
        assert_eq!(log::count(&[self.path, "after_commit"]), log::count(&[self.path, "work failed"]));
    }
}
