//! Tests of `until_commit` without a transaction argument, and of the guess that it replaces.

use std::rc::Rc;

use zklock::{
    Error, Locks,
    sqlx::{self, MySql, MySqlConnection, MySqlPool, Transaction, pool::PoolOptions},
    zk_lock,
};
use zklock_fixtures::{Outcome, Problem, patient, soon};

use super::{Called, declared, guessed, mariadb_url, outer};

#[zk_lock(path = "/inner", locks = locks, until_commit = false)]
async fn released(
    locks: &Locks,
    _tx: &mut Transaction<'_, MySql>,
    work: impl Future<Output = Called>,
) -> Called {
    work.await
}

#[tokio::test]
async fn g04_the_option_decides_whether_the_lock_is_kept() -> Outcome {
    let locks = &patient("memory:").pool(MySqlPool::connect(&mariadb_url().await?).await?).await?;
    declared(locks).await?;
    let called = outer::<MySql, _>(locks, async |tx| {
        released(locks, tx, async { Ok(()) }).await?;
        assert!(locks.inspect("/inner").await?.is_empty());
        declared(locks).await?;
        assert_eq!(locks.inspect("/inner").await?.len(), 1);
        Ok(())
    });
    called.await?;
    assert!(locks.inspect("/inner").await?.is_empty());
    Ok(())
}

#[zk_lock(path = "/inner", locks = locks, transactional(pool = pool))]
async fn overtake(locks: Locks, pool: MySqlPool, #[tx] _tx: &mut MySqlConnection) -> Called {
    Ok(())
}

async fn read(connection: &mut MySqlConnection) -> Called {
    Ok(sqlx::query("SELECT COUNT(*) FROM zklock_fence").execute(connection).await.map(drop)?)
}

async fn check_old_snapshots(url: &str) -> Outcome {
    let other = MySqlPool::connect(url).await?;
    // With one connection in the pool, zklock must open another one to watch it.
    for size in [1, 3] {
        let pool =
            PoolOptions::<MySql>::new().min_connections(size).max_connections(size).connect(url).await?;
        let locks = &patient("memory:").pool(pool).await?;
        for way in ["idle", "reads", "declared"] {
            let called = outer::<MySql, _>(locks, async |tx| {
                read(tx).await?;
                tokio::spawn(overtake(locks.clone(), other.clone()))
                    .await
                    .expect("the task does not panic")?;
                guessed(locks, "inner", async { Ok(()) }).await?;
                match way {
                    "reads" => guessed(locks, "inner", read(tx)).await,
                    "declared" => declared(locks).await,
                    _ => read(tx).await,
                }
            });
            match called.await {
                Ok(()) if way == "idle" => {}
                Err(Problem::Lock(error @ Error::NotCommitted { .. })) if way != "idle" => {
                    assert_eq!(error.to_string().contains("until_commit = false"), way == "reads", "{error}");
                }
                result => panic!("{way}: {result:?}"),
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn g02_an_old_snapshot_spares_a_guessed_call_that_sent_no_statement() -> Outcome {
    check_old_snapshots(&mariadb_url().await?).await
}

#[tokio::test]
#[ignore = "needs MySQL; run `scripts/test --mysql`"]
async fn g02_an_old_snapshot_spares_an_idle_call_on_mysql() -> Outcome {
    let server = zklock_testkit::MySql::start().await?.ok_or("MySQL is not installed")?;
    check_old_snapshots(&server.create_database("kept").await?).await
}

async fn status(pool: &MySqlPool, name: &str) -> Outcome<u64> {
    let text = "SELECT CAST(VARIABLE_VALUE AS UNSIGNED) FROM information_schema.GLOBAL_STATUS WHERE VARIABLE_NAME = ?";
    Ok(sqlx::query_scalar(text).bind(name).fetch_one(pool).await?)
}

#[tokio::test]
async fn guessed_calls_open_few_extra_connections() -> Outcome {
    let server = zklock_testkit::MariaDb::start().await?;
    let mut tenants = Vec::new();
    let call = async |locks: &Locks| {
        outer::<MySql, _>(locks, async |_| guessed(locks, "inner", async { Ok(()) }).await).await
    };
    for tenant in 0..30 {
        let url = server.create_database("kept").await?;
        let pool = PoolOptions::<MySql>::new().max_connections(1).connect(&url).await?;
        tenants.push((patient("memory:").pool(pool.clone()).await?, pool));
        call(&tenants[tenant].0).await?;
    }
    let (locks, pool) = &tenants[0];
    let most = status(pool, "MAX_USED_CONNECTIONS").await?;
    assert!(most < 55, "30 pools have used {most} connections at once");
    // Another pool of this process may have the spare connections at first.
    let reuse = async {
        loop {
            let before = status(pool, "CONNECTIONS").await?;
            for _ in 0..10 {
                call(locks).await?;
            }
            if status(pool, "CONNECTIONS").await? < before + 10 {
                return Ok(());
            }
        }
    };
    soon("calls that reuse a connection", reuse).await
}

#[zk_lock(path = "/inner", locks = locks)]
async fn make<T>(locks: &Locks, make: impl FnOnce() -> T) -> Called<T> {
    Ok(make())
}

#[zk_lock(path = "/inner", locks = locks)]
async fn first<'a>(locks: &Locks, texts: &'a [String]) -> Result<&'a str, Box<dyn std::error::Error>> {
    Ok(&texts[0])
}

#[zk_lock(path = "/inner", locks = locks)]
async fn all<'a>(
    locks: &Locks,
    texts: &'a [String],
) -> Outcome<Box<dyn Iterator<Item = &'a String> + Send + 'a>> {
    Ok(Box::new(texts.iter()))
}

#[tokio::test]
async fn a_call_is_send_whatever_its_result_is() -> Outcome {
    let task = tokio::spawn(async {
        let (locks, texts) = (Locks::memory(), [String::new()]);
        assert!(make(&locks, || Rc::new(1)).await.is_ok());
        assert!(first(&locks, &texts).await.is_ok());
        assert!(all(&locks, &texts).await.is_ok());
    });
    Ok(task.await?)
}
