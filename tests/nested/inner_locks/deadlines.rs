//! A kept lock follows the outer deadline, and its end stops the outer body.
//! `open_transactions::timeouts` tests the `timeout` of each form of inner call.

use std::{future::pending, time::Duration};

use zklock::{
    Database, Error, Guard, Locks, TestClock,
    sqlx::{MySql, PgConnection, Pool, Postgres, Sqlite},
    zk_lock,
};
use zklock_fixtures::{Outcome, Problem, patient, soon};

use super::{Called, joined, mariadb_url, on_every_store, outer, postgres_url, sqlite_url, unnamed};

const HOUR: Duration = Duration::from_hours(1);

#[zk_lock(path = ["/inner", "/second"], locks = locks)]
async fn list_around(locks: &Locks, work: impl Future<Output = Called>) -> Called {
    work.await
}

#[zk_lock(path = "/inner", locks = locks)]
async fn with_guard(locks: &Locks, work: impl FnOnce(&Guard), #[guard] guard: &Guard) -> Called {
    work(guard);
    Ok(())
}

async fn check_deadlines<DB: Database>(url: &str) -> Outcome {
    let (clock, pool) = (TestClock::new(), Pool::<DB>::connect(url).await?);
    let builder = Locks::builder("memory:").default_timeout(HOUR).grace(100 * HOUR);
    let locks = &builder.test_clock(&clock).pool(pool).await?;
    for way in ["joined", "unnamed", "list"] {
        let committed = outer::<DB, _>(locks, async |tx| {
            // The second round re-enters the lock after its first `timeout` has passed.
            for _ in 0..2 {
                match way {
                    "joined" => joined(locks, &mut *tx).await?,
                    "unnamed" => unnamed(locks).await?,
                    _ => list_around(locks, joined(locks, &mut *tx)).await?,
                }
                clock.advance(2 * HOUR);
                assert_eq!(locks.inspect("/inner").await?.len(), 1, "{way}");
            }
            Ok(())
        });
        soon(way, committed).await?;
    }

    let stopped = outer::<DB, ()>(locks, async |tx| {
        joined(locks, tx).await?;
        clock.advance(25 * HOUR);
        pending().await
    });
    let stopped = soon("the outer overrun", stopped).await;
    let Err(Problem::Lock(Error::Overrun { path, .. })) = &stopped else { panic!("{stopped:?}") };
    assert_eq!(path.as_str(), "/outer");
    Ok(())
}

#[tokio::test]
async fn g06_a_kept_lock_lasts_as_long_as_its_transaction() -> Outcome {
    check_deadlines::<Postgres>(&postgres_url().await?).await?;
    check_deadlines::<MySql>(&mariadb_url().await?).await?;
    let folder = tempfile::tempdir()?;
    check_deadlines::<Sqlite>(&sqlite_url(&folder)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn g06_a_call_under_a_kept_lock_reports_the_timeout_that_has_ended_its_transaction() -> Outcome {
    let clock = TestClock::new();
    let pool = Pool::<Postgres>::connect(&postgres_url().await?).await?;
    let builder = Locks::builder("memory:").default_timeout(None).grace(100 * HOUR);
    let locks = &builder.test_clock(&clock).pool(pool).await?;

    let mut checked = Ok(());
    let stopped = outer::<Postgres, _>(locks, async |_| {
        unnamed(locks).await?;

        // The body must not yield, because zklock would stop it before it has checked the guard.
        with_guard(locks, |guard| {
            clock.advance(25 * HOUR);
            checked = guard.check();
        })
        .await
    })
    .await;

    assert!(matches!(checked, Err(Error::Overrun { .. })), "{checked:?}");
    assert!(matches!(stopped, Err(Problem::Lock(Error::Overrun { .. }))), "{stopped:?}");
    Ok(())
}

#[tokio::test]
async fn g07_breaking_a_kept_lock_stops_the_outer_body() -> Outcome {
    on_every_store(async |locks| {
        // The transaction has a `Locks` of its own, because a break may end the holder's whole session.
        let pool = Pool::<Postgres>::connect(&postgres_url().await?).await?;
        let own = patient("memory:").pool(pool).await?;
        let stopped = own.transaction(async |_: &mut PgConnection| {
            unnamed(locks).await?;
            let (admin, status) = (locks.admin(), locks.admin().show("/inner").await?);
            tokio::spawn(async move { admin.break_lock(&status.holders[0]).await });
            pending::<Called>().await
        });
        let stopped = soon("the end of the outer body", stopped).await;
        let Err(Problem::Lock(Error::Lost { path, .. })) = &stopped else { panic!("{stopped:?}") };
        assert_eq!(path.as_str(), "/inner");
        Ok(())
    })
    .await
}
