//! Runs transactional functions inside a `TestTransaction`.

use std::time::Duration;

use sqlx::{AssertSqlSafe, Pool, pool::PoolOptions};
use zklock::{Error, Locks, SqlTransaction, TestClock, TestTransaction, zk_lock};
use zklock_fixtures::{
    Outcome, Pause, Problem, is_alone, pause, run_alone,
    shop::{self, Sql},
    soon, with_long_limits,
};

use super::{Database, create};

type Connection = <Database as sqlx::Database>::Connection;

const DATABASE: &str = <Database as sqlx::Database>::NAME;

#[zk_lock(path = "/orders/{id}", transactional)]
async fn order(id: i64, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    insert(tx, id).await?;
    if id < 0 { Err(Problem::Own("no such order")) } else { Ok(()) }
}

#[zk_lock(path = "/orders/{id}", transactional(pool = pool, requires_new))]
async fn order_on(
    pool: &Pool<Database>,
    id: i64,
    #[tx] tx: &mut sqlx::Transaction<'_, Database>,
) -> Result<(), Problem> {
    insert(tx, id).await
}

#[zk_lock(path = "/orders/{id}", once(name = "order_once", key = "{id}"), transactional)]
async fn order_once(id: i64, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    insert(tx, id).await
}

#[zk_lock(path = "/stock", transactional)]
async fn reserve(id: i64, #[tx(join)] tx: &mut Connection) -> Result<(), Problem> {
    insert(tx, id).await
}

#[zk_lock(path = "/orders/{id}", transactional(isolation = "read committed"))]
async fn reserve_and_wait(id: i64, at: Pause, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    reserve(id, tx).await?;
    at.here().await;
    Ok(())
}

#[zk_lock(path = "/outer", transactional)]
async fn nest(pool: Option<&Pool<Database>>, #[tx] _tx: &mut Connection) -> Result<(), Problem> {
    match pool {
        Some(pool) => order_on(pool, 1).await,
        None => order(1).await,
    }
}

#[tokio::test]
async fn calls_are_rolled_back_with_the_test() -> Outcome {
    let (url, _place) = create().await?;
    rolled_back(PoolOptions::new().max_connections(1).connect(&url).await?).await
}

/// Runs in its own process, because `#[sqlx::test]` reads the server's address from the
/// environment.
#[test]
#[allow(unnameable_test_items, reason = "the inner test is called by the outer one")]
fn calls_are_rolled_back_under_sqlx_test() -> Outcome {
    #[sqlx::test]
    async fn test(pool: Pool<Database>) -> Outcome {
        rolled_back(pool).await
    }

    if is_alone() {
        return test();
    }
    let (url, _place) = tokio::runtime::Runtime::new()?.block_on(create())?;
    run_alone(&[("DATABASE_URL", &url)]);
    Ok(())
}

async fn rolled_back(pool: Pool<Database>) -> Outcome {
    let (test, locks) = begin(&pool).await?;
    insert(&mut *test.connection().await, 1).await?;
    let calls = async { tokio::try_join!(order(2), order_on(&pool, 3), order_once(4), order_once(4)) };
    soon("the calls", Box::pin(locks.scope(calls))).await?;
    assert!(matches!(locks.scope(order(-1)).await, Err(Problem::Own(_))));
    assert_eq!(orders(&mut *test.connection().await).await?, [1, 2, 3, 4]);
    drop(test);
    let late = locks.scope(order(5)).await;
    assert!(matches!(late, Err(Problem::Lock(Error::Config { .. }))), "{late:?}");
    assert!(orders(&mut *pool.acquire().await?).await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn joined_nested_and_dropped_calls_behave_as_in_production() -> Outcome {
    let (url, _place) = create().await?;
    let pool = Pool::connect(&url).await?;
    let (test, locks) = begin(&pool).await?;
    for (id, is_dropped) in [(1, true), (2, false)] {
        let (at, mut paused) = pause();
        let call = tokio::spawn(locks.scope(reserve_and_wait(id, at)));
        paused.reached().await?;
        assert!(locks.mutex("/stock").try_acquire().await?.is_none(), "kept until the outer call ends");
        if is_dropped {
            call.abort();
        } else {
            paused.go_on();
        }
        assert_eq!(matches!(soon("the call", call).await, Ok(Ok(()))), !is_dropped);
        assert!(locks.snapshot().held.is_empty());
    }
    for pool in [None, Some(&pool)] {
        let nested = soon("a refusal", locks.scope(nest(pool))).await;
        assert!(matches!(nested, Err(Problem::Lock(Error::NestedTransaction { .. }))), "{nested:?}");
    }
    assert_eq!(orders(&mut *test.connection().await).await?, [2]);
    Ok(())
}

/// Covers both a call with its own transaction and a call inside a `TestTransaction`.
#[tokio::test]
async fn g06_an_overrun_on_the_clock_of_a_test_is_rolled_back() -> Outcome {
    let (url, _place) = create().await?;
    let pool = Pool::connect(&url).await?;
    let (test, _) = begin(&pool).await?;
    let (clock, hour) = (TestClock::new(), Duration::from_hours(1));
    let builder = || Locks::builder("memory:").default_timeout(hour).test_clock(&clock);
    for (id, builder) in [(1, builder().pool(pool.clone())), (2, builder().test_transaction(&test))] {
        let locks = builder.await?;
        let (at, mut paused) = pause();
        let call = tokio::spawn(locks.scope(reserve_and_wait(id, at)));
        paused.reached().await?;
        clock.advance(hour);
        let stopped = soon("the overrun", call).await?;
        assert!(matches!(stopped, Err(Problem::Lock(Error::Overrun { .. }))), "{stopped:?}");
        soon("a later call", locks.scope(order(id))).await?;
    }
    assert_eq!(orders(&mut *test.connection().await).await?, [1, 2]);
    drop(test);
    // Advancing the clock must not leave tokens in the fence table that would refuse the next test
    // on this database.
    let next = Locks::builder("memory:").default_timeout(None).pool(pool).await?;
    Ok(soon("a call", next.scope(order(1))).await?)
}

#[zk_lock(path = "/shelves/{id}", until_commit = tx)]
async fn shelve(tx: &mut Connection, id: i64) -> Result<(), Problem> {
    insert(tx, id).await
}

#[zk_lock(path = "/shelves/{id}", until_commit = tx, once(name = "shelve_once", key = "{id}"))]
async fn shelve_once(tx: &mut (impl SqlTransaction + Sql), id: i64) -> Result<(), Problem> {
    Ok(shop::insert(tx, id).await?)
}

#[tokio::test]
async fn every_spelling_works_whichever_store_owns_the_fence_table() -> Outcome {
    for has_owner in [true, false] {
        let (url, _place) = create().await?;
        let pool = Pool::connect(&url).await?;
        if has_owner {
            let service = with_long_limits(&url).pool(pool.clone()).await?;
            service.mutex("/stock").transaction(async |_: &mut Connection| Ok::<_, Error>(())).await?;
            service.close().await;
        }

        let (test, locks) = begin(&pool).await?;
        locks.scope(order(1)).await?;
        let mut connection = test.connection().await;
        locks.scope(reserve(2, &mut *connection)).await?;
        locks.scope(shelve(&mut connection, 3)).await?;
        if DATABASE == "PostgreSQL" {
            for _ in 0..2 {
                locks.scope(shelve_once(&mut *connection, 4)).await?;
            }
        } else {
            locks.scope(shelve(&mut connection, 4)).await?;
        }
        let mut savepoint = sqlx::Connection::begin(&mut *connection).await?;
        locks.mutex("/stock").until_commit(&mut savepoint).await?;
        locks
            .all(["/stock", "/shelves/5"])
            .transaction_on(&mut savepoint, async |tx: &mut Connection| locks.scope(shelve(tx, 5)).await)
            .await?;
        savepoint.commit().await?;
        locks.mutex("/shelves/3").acquire().await?.release().await?;

        assert_eq!(orders(&mut connection).await?, [1, 2, 3, 4, 5]);
        if has_owner || has_fence_table(&mut connection).await? {
            let rows = "SELECT count(*) FROM zklock_fence WHERE path LIKE '/shelves/%'";
            assert_eq!(shop::number(&mut *connection, rows).await?, 0);
        }
    }
    Ok(())
}

async fn has_fence_table(connection: &mut Connection) -> sqlx::Result<bool> {
    let tables = match DATABASE {
        "PostgreSQL" => "pg_tables WHERE tablename",
        "MySQL" => "information_schema.tables WHERE table_schema = database() AND table_name",
        _ => "sqlite_master WHERE name",
    };
    Ok(shop::number(connection, &format!("SELECT count(*) FROM {tables} = 'zklock_fence'")).await? > 0)
}

#[tokio::test]
async fn a_transaction_beside_the_test_transaction_is_refused() -> Outcome {
    let (url, _place) = create().await?;
    let pool = Pool::connect(&url).await?;
    let (_test, locks) = begin(&pool).await?;

    let refused = locks.scope(shelve(&mut *pool.begin().await?, 1)).await;
    let Err(Problem::Lock(error @ Error::Config { .. })) = refused else { panic!("{refused:?}") };
    assert!(error.to_string().contains("that the application began"), "{error}");
    Ok(())
}

#[tokio::test]
async fn mistakes_are_named() -> Outcome {
    let (url, _place) = create().await?;
    let test = TestTransaction::<Database>::begin(&Pool::connect(&url).await?).await?;
    let error = Locks::builder(&url).test_transaction(&test).await.expect_err("not in memory");
    assert!(error.to_string().contains("memory:"), "{error}");

    let locks = Locks::builder("memory:").default_timeout(Duration::from_millis(50));
    let locks = locks.test_transaction(&test).await?;
    let _kept = test.connection().await;
    let error = soon("a refusal", locks.scope(order(1))).await.expect_err("the test has the connection");
    assert!(error.to_string().contains("connection()"), "{error}");
    Ok(())
}

async fn begin(pool: &Pool<Database>) -> Outcome<(TestTransaction<Database>, Locks)> {
    sqlx::query("CREATE TABLE orders (id BIGINT NOT NULL)").execute(pool).await?;
    let test = TestTransaction::begin(pool).await?;
    let locks = Locks::builder("memory:").default_timeout(None).test_transaction(&test).await?;
    Ok((test, locks))
}

async fn insert(connection: &mut Connection, id: i64) -> Result<(), Problem> {
    sqlx::query(AssertSqlSafe(format!("INSERT INTO orders VALUES ({id})"))).execute(connection).await?;
    Ok(())
}

async fn orders(connection: &mut Connection) -> Outcome<Vec<i64>> {
    Ok(sqlx::query_scalar("SELECT id FROM orders ORDER BY id").fetch_all(connection).await?)
}
