//! A repeat of a `once` call that was only partly committed never reports a success (G14).

use std::future::pending;

use anyhow::{Result, bail};
use tokio::sync::oneshot;
use zklock::{Error, Locks, sqlx, zk_lock};
use zklock_testkit::{MariaDb, Postgres};

use crate::{connect, error_of, in_memory};

/// What the body does after its statements.
#[derive(Clone, Copy, Debug)]
enum Then {
    Return,
    Fail,
    Panic,
    Cancel,
}

/// Calls a body that runs `$statements` and would return `$value`, and checks the repeat.
macro_rules! check {
    ($locks:expr, $pool:expr, $connection:ty, $statements:expr, $value:expr) => {
        for is_joined in [false, true] {
            for then in [Then::Return, Then::Fail, Then::Panic, Then::Cancel] {
                let key = format!("{} {:?} {then:?} {is_joined}", $statements, $value);
                let call = || $locks.mutex("/payments").once("pay", &key);
                let (first, pool, statements) = (call(), $pool.clone(), $statements);
                let (cancel, cancelled) = oneshot::channel();
                let first = tokio::spawn(async move {
                    let body = async move |tx: &mut $connection| {
                        sqlx::raw_sql(statements).execute(tx).await?;
                        proceed(then, cancel).await.map(|()| $value)
                    };
                    if is_joined {
                        // sqlx cannot reuse a connection whose savepoints have vanished.
                        let mut connection = pool.acquire().await?.detach();
                        first.run(&mut sqlx::Connection::begin(&mut connection).await?, body).await
                    } else {
                        first.run(&pool, body).await
                    }
                });
                if cancelled.await.is_ok() {
                    first.abort();
                }
                assert!(!matches!(first.await, Ok(Ok(_))), "{key}");
                let repeat = call().run(&$pool, async |_: &mut $connection| anyhow::Ok($value)).await;
                assert!(repeat.is_err(), "{key}: {repeat:?}");
                assert_unfinished(&error_of(repeat));
            }
        }
    };
    ($locks:expr, $pool:expr, $connection:ty, $statements:expr) => {
        check!($locks, $pool, $connection, $statements, ());
        check!($locks, $pool, $connection, $statements, Some(7));
        check!($locks, $pool, $connection, $statements, 7);
    };
}

async fn proceed(then: Then, cancel: oneshot::Sender<()>) -> Result<()> {
    match then {
        Then::Return => Ok(()),
        Then::Fail => bail!("the body has failed"),
        Then::Panic => std::panic::resume_unwind(Box::new(())),
        Then::Cancel => {
            cancel.send(()).unwrap();
            pending().await
        }
    }
}

#[track_caller]
fn assert_unfinished(error: &Error) {
    assert!(matches!(error, Error::TransactionEnded { .. }) && !error.is_retryable(), "{error}");
    assert!(error.to_string().contains("was partly committed"), "{error}");
}

#[tokio::test]
async fn g14_a_partly_committed_call_is_not_replayed_on_postgres() -> Result<()> {
    let pool = sqlx::PgPool::connect(&Postgres::shared().await?.create_database("early").await?).await?;
    let locks = connect(&pool).await?;
    check!(locks, pool, sqlx::PgConnection, "COMMIT; BEGIN");
    assert!(commit_and_fail(&locks).await.is_err());
    assert_unfinished(&error_of(commit_and_fail(&locks).await));
    Ok(())
}

#[zk_lock(path = "/unfenced", once, locks = locks, transactional(unfenced))]
async fn commit_and_fail(locks: &Locks, #[tx] tx: &mut sqlx::PgConnection) -> Result<()> {
    sqlx::raw_sql("COMMIT").execute(tx).await?;
    bail!("the body has failed")
}

#[tokio::test]
async fn g14_a_partly_committed_call_is_not_replayed_on_mariadb() -> Result<()> {
    let pool = sqlx::MySqlPool::connect(&MariaDb::shared().await?.create_database("early").await?).await?;
    let locks = in_memory(&pool).await?;
    for statements in ["COMMIT; BEGIN", "CREATE TABLE IF NOT EXISTS audit (id int)"] {
        check!(locks, pool, sqlx::MySqlConnection, statements);
    }
    Ok(())
}

#[tokio::test]
async fn g14_a_partly_committed_call_is_not_replayed_on_sqlite() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let pool =
        sqlx::SqlitePool::connect(&format!("sqlite://{}/data?mode=rwc", folder.path().display())).await?;
    let locks = in_memory(&pool).await?;
    check!(locks, pool, sqlx::SqliteConnection, "COMMIT; BEGIN");
    Ok(())
}
