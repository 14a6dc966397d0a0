//! What follows a run that has ended without a plain commit or rollback.

use std::{future::pending, time::Duration};

use anyhow::{Result, bail};
use tokio::sync::Notify;
use zklock::{
    Error, Locks,
    sqlx::{self, MySqlConnection, MySqlPool, PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{Outcome, SOON, empty, queued, until, with_long_limits};
use zklock_testkit::{MariaDb, Proxy, Request};

use super::{LEDGER, entries, insert, store_at};

const NOON: &str = "2026-06-01T12:00Z";

#[derive(Clone, Copy)]
enum Ending<'a> {
    Succeeds,
    Fails,
    Hangs(&'a Notify),
}

impl Ending<'_> {
    async fn reach(self) -> Result<()> {
        match self {
            Self::Succeeds => Ok(()),
            Self::Fails => bail!("the job fails"),
            Self::Hangs(hanging) => {
                hanging.notify_one();
                pending().await
            }
        }
    }
}

#[zk_lock(path = "/job", once_per = "366d", timeout = "10m", skip(ending), transactional)]
async fn on_postgres(ending: Ending<'_>, #[tx] tx: &mut PgConnection) -> Result<()> {
    insert("job").execute(tx).await?;
    ending.reach().await
}

async fn postgres() -> Outcome<(String, PgPool)> {
    let (url, _) = empty::postgres().await?;
    let pool = PgPool::connect(&url).await?;
    sqlx::raw_sql(LEDGER).execute(&pool).await?;
    Ok((url, pool))
}

#[tokio::test(flavor = "multi_thread")]
async fn another_instance_repeats_a_run_at_once_after_a_shutdown() -> Outcome {
    let (url, pool) = postgres().await?;
    let connect = || with_long_limits(&url).pool(pool.clone()).grace(SOON);
    let old = connect().await?;
    let new = connect().await?;
    // After these attempts, the usual pause is five minutes.
    for _ in 0..10 {
        assert!(old.scope(on_postgres(Ending::Fails)).await.is_err());
    }

    let hanging = Notify::new();
    let deploy = async {
        hanging.notified().await;
        new.schedule(|| on_postgres(Ending::Succeeds))?;
        queued(&new, "/job", 2).await?;
        Outcome::Ok(old.shutdown(Duration::ZERO).await)
    };
    let (run, has_finished) = tokio::join!(old.scope(on_postgres(Ending::Hangs(&hanging))), deploy);
    assert!(run.is_err() && !has_finished?);

    until("the repeat", async || entries(&pool).await.unwrap() == ["job"]).await
}

#[tokio::test]
async fn an_overrun_is_repeated() -> Outcome {
    let (_, pool) = postgres().await?;
    let (locks, clock) = store_at(NOON, &pool).await?;
    let hanging = Notify::new();

    let (run, ()) = tokio::join!(locks.scope(on_postgres(Ending::Hangs(&hanging))), async {
        hanging.notified().await;
        clock.advance(Duration::from_mins(10));
    });
    assert!(matches!(run.unwrap_err().downcast_ref(), Some(Error::Overrun { .. })));

    locks.scope(on_postgres(Ending::Succeeds)).await?;
    assert_eq!(entries(&pool).await?, ["job"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g14_a_repeat_settles_a_commit_with_an_unknown_outcome() -> Outcome {
    for arrives in [true, false] {
        let (url, pool) = postgres().await?;
        let proxy = Proxy::start(&url).await?;
        let (locks, _) = store_at(NOON, &PgPool::connect(&proxy.url(&url)).await?).await?;
        assert!(locks.scope(on_postgres(Ending::Fails)).await.is_err());

        let commit = if arrives {
            proxy.hold_reply(Request::Commit, 1)
        } else {
            proxy.hold_request(Request::Commit, 1)
        };
        let (run, fired) = tokio::join!(locks.scope(on_postgres(Ending::Succeeds)), async {
            let fired = commit.fired().await;
            proxy.refuse();
            proxy.cut();
            fired
        });
        fired?;
        let error = run.unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(Error::CommitUnknown { .. })), "{error}");

        proxy.heal()?;
        locks.scope(on_postgres(Ending::Succeeds)).await?;
        assert_eq!(entries(&pool).await?, ["job"]);
    }
    Ok(())
}

#[zk_lock(path = "/jobs/{name}", once_per = "1d", timeout = "10m", skip(sql, ending), transactional)]
async fn on_mariadb(
    name: &str,
    sql: &'static str,
    ending: Ending<'_>,
    #[tx] tx: &mut MySqlConnection,
) -> Result<()> {
    insert(name).execute(&mut *tx).await?;
    sqlx::raw_sql(sql).execute(tx).await?;
    ending.reach().await
}

/// Lets `sql` commit a part of a run that fails, and of one that is interrupted. No further body may start.
async fn assert_no_repeat(locks: &Locks, sql: &'static str) {
    let hanging = Notify::new();
    for (name, ending) in [("fails", Ending::Fails), ("hangs", Ending::Hangs(&hanging))] {
        tokio::select! {
            result = locks.scope(on_mariadb(name, sql, ending)) => assert!(result.is_err()),
            () = hanging.notified() => {}
        }

        assert!(locks.scope(on_mariadb(name, sql, Ending::Succeeds)).await.is_err());
        let error = locks.scope(on_mariadb(name, sql, Ending::Succeeds)).await.unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(Error::JobFailed { .. })), "{error}");
    }
}

#[tokio::test]
async fn g12_ddl_ends_the_repeats() -> Outcome {
    let pool = MySqlPool::connect(&empty::mariadb().await?.0).await?;
    sqlx::raw_sql(LEDGER).execute(&pool).await?;
    assert_no_repeat(&store_at(NOON, &pool).await?.0, "CREATE OR REPLACE TABLE scratch (id INT)").await;
    assert_eq!(entries(&pool).await?, ["fails", "hangs"]);
    Ok(())
}

/// The table would end the repeats of the other tests, so it needs its own server.
#[tokio::test]
async fn g12_a_table_without_transactions_ends_the_repeats() -> Outcome {
    let server = MariaDb::start().await?;
    let pool = MySqlPool::connect(&server.create_database("jobs").await?).await?;
    sqlx::raw_sql("CREATE TABLE ledger (entry VARCHAR(100)) ENGINE = MyISAM").execute(&pool).await?;
    assert_no_repeat(&store_at(NOON, &pool).await?.0, "DO 1").await;
    assert_eq!(entries(&pool).await?, ["fails", "hangs"]);
    Ok(())
}
