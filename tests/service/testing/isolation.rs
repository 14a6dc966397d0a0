//! Under a `TestTransaction`, an inner lock needs the isolation level that it would need in production.

use sqlx::{Pool, pool::PoolOptions};
use zklock::{Error, Locks, TestTransaction, transactional, zk_lock};
use zklock_fixtures::{Outcome, patient};

use super::{Database, create};

type Connection = <Database as sqlx::Database>::Connection;

const DATABASE: &str = <Database as sqlx::Database>::NAME;

#[zk_lock(path = "/stock", transactional)]
async fn reserve(#[tx(join)] _tx: &mut Connection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/orders", transactional)]
async fn at_default_level(#[tx(join)] tx: &mut Connection) -> Result<(), Error> {
    reserve(tx).await
}

#[transactional(isolation = "read committed")]
async fn at_read_committed(#[tx(join)] tx: &mut Connection) -> Result<(), Error> {
    reserve(tx).await
}

#[zk_lock(path = "/orders", transactional(isolation = "repeatable read"))]
async fn at_repeatable_read(#[tx(join)] tx: &mut Connection) -> Result<(), Error> {
    reserve(tx).await
}

#[zk_lock(path = ["/orders", "/stock"], transactional(isolation = "repeatable read"))]
async fn with_list(#[tx(join)] tx: &mut Connection) -> Result<(), Error> {
    reserve(tx).await
}

#[tokio::test]
async fn g02_the_level_of_the_outermost_call_decides_as_in_production() -> Outcome {
    for (level, has_snapshot) in [("READ COMMITTED", false), ("REPEATABLE READ", true)] {
        let (url, _place) = create().await?;
        let pool = connect(&url, level).await?;
        let expected = if DATABASE == "SQLite" { [false; 4] } else { [has_snapshot, false, true, false] };

        let production = patient("memory:").await?;
        assert_eq!(refusals_on_pool(&production, &pool).await, expected, "{level} in production");

        let test = TestTransaction::begin(&pool).await?;
        let locks = patient("memory:").test_transaction(&test).await?;
        assert_eq!(refusals_on_pool(&locks, &pool).await, expected, "{level}");

        let connection = &mut *test.connection().await;
        let results = [
            locks.scope(at_default_level(&mut *connection)).await,
            locks.scope(at_read_committed(&mut *connection)).await,
            locks.scope(at_repeatable_read(&mut *connection)).await,
            locks.scope(with_list(&mut *connection)).await,
        ];
        assert_eq!(results.map(is_refused), expected, "{level} on the test's connection");
    }
    Ok(())
}

async fn refusals_on_pool(locks: &Locks, pool: &Pool<Database>) -> [bool; 4] {
    let results = [
        locks.scope(at_default_level(pool)).await,
        locks.scope(at_read_committed(pool)).await,
        locks.scope(at_repeatable_read(pool)).await,
        locks.scope(with_list(pool)).await,
    ];
    results.map(is_refused)
}

fn is_refused(result: Result<(), Error>) -> bool {
    let Err(error) = result else { return false };
    assert!(error.kind() == "config" && error.to_string().contains("above READ COMMITTED"), "{error}");
    true
}

/// Returns a pool whose connections have this default `level`, unless the database is SQLite.
async fn connect(url: &str, level: &str) -> sqlx::Result<Pool<Database>> {
    let setup = match DATABASE {
        "PostgreSQL" => format!("SET default_transaction_isolation = '{level}'"),
        "MySQL" => format!("SET SESSION TRANSACTION ISOLATION LEVEL {level}"),
        _ => "SELECT 1".to_owned(),
    };
    let options = PoolOptions::<Database>::new().after_connect(move |connection, _| {
        let setup = sqlx::raw_sql(sqlx::AssertSqlSafe(setup.clone()));
        Box::pin(async move { setup.execute(connection).await.map(drop) })
    });
    options.connect(url).await
}
