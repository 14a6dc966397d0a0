//! Transactions with the non-transactional tables and the session settings of MariaDB and MySQL.

use std::time::Duration;

use zklock::{
    Error, Locks,
    sqlx::{
        AssertSqlSafe, Connection as _, MySqlConnection, MySqlPool, mysql::MySqlPoolOptions, query,
        query_scalar, raw_sql,
    },
    zk_lock,
};
use zklock_fixtures::{Outcome, Problem, soon};
use zklock_testkit::{MariaDb, MySql};

#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_tests_of_this_file_pass_on_mysql() -> Outcome {
    // The repeated tests share one server, and `reports_writes..` needs a server of its own.
    MySql::repeat("mysql::transactions::", &["reports_writes"]).await?;
    let server = MySql::start().await?.ok_or("MySQL is not installed")?;
    reports_writes_that_survive_a_rollback(&server.create_database("kept").await?).await
}

async fn database(name: &str) -> Outcome<String> {
    Ok(MariaDb::shared().await?.create_database(name).await?)
}

async fn over(pool: &MySqlPool) -> Outcome<Locks> {
    Ok(Locks::builder("memory:").pool(pool.clone()).connect().await?)
}

#[zk_lock(path = "/log", timeout = "60s", locks = locks, transactional)]
async fn log_and_wait(locks: &Locks, #[tx] tx: &mut MySqlConnection) -> Result<(), Problem> {
    query("INSERT INTO log VALUES (1)").execute(&mut *tx).await?;
    locks.close().await;
    std::future::pending().await
}

/// Leaks an open nested transaction, so zklock refuses to commit.
#[zk_lock(path = "/log", timeout = "60s", locks = locks, transactional)]
async fn log_and_forget(locks: &Locks, #[tx] tx: &mut MySqlConnection) -> Result<(), Problem> {
    query("INSERT INTO log VALUES (1)").execute(&mut *tx).await?;
    std::mem::forget(tx.begin().await?);
    Ok(())
}

/// A rollback does not undo writes to non-transactional tables. If the error claimed a rollback,
/// the caller would retry and write twice.
#[tokio::test]
async fn g12_reports_writes_that_survive_a_rollback() -> Outcome {
    // Use a dedicated server. Once a server has such tables, zklock is more cautious about other
    // rollbacks too, which would affect other tests.
    let server = MariaDb::start().await?;
    reports_writes_that_survive_a_rollback(&server.create_database("kept").await?).await
}

async fn reports_writes_that_survive_a_rollback(url: &str) -> Outcome {
    let pool = MySqlPool::connect(url).await?;
    for (engine, is_kept) in [("InnoDB", false), ("MyISAM", true), ("MEMORY", true)] {
        let create = format!("DROP TABLE IF EXISTS log; CREATE TABLE log (id INT) ENGINE = {engine}");
        raw_sql(AssertSqlSafe(create)).execute(&pool).await?;
        let result = soon("an answer", log_and_wait(&over(&pool).await?)).await;
        let Err(Problem::Lock(error @ Error::Lost { .. })) = &result else { panic!("{result:?}") };
        let rows: i64 = query_scalar("SELECT COUNT(*) FROM log").fetch_one(&pool).await?;
        assert_eq!((rows == 1, error.is_retryable()), (is_kept, !is_kept), "{engine}: {error}");
        let result = soon("an answer", log_and_forget(&over(&pool).await?)).await;
        let Err(Problem::Lock(error @ Error::NotCommitted { rolled_back, .. })) = &result else {
            panic!("{result:?}")
        };
        let rows: i64 = query_scalar("SELECT COUNT(*) FROM log").fetch_one(&pool).await?;
        assert_eq!((rows == 2, *rolled_back), (is_kept, !is_kept), "{engine}: {error}");
    }
    Ok(())
}

const SETTINGS: &str = "SELECT CONCAT_WS(' ', @@innodb_lock_wait_timeout \
                        /*M!100300 , @@idle_transaction_timeout, @@max_statement_time */ \
                        /*!50708 , @@wait_timeout, @@max_execution_time */)";

#[zk_lock(path = "/settings", timeout = "60s", locks = locks, transactional)]
async fn settings(locks: &Locks, #[tx] tx: &mut MySqlConnection) -> Result<String, Problem> {
    Ok(query_scalar(SETTINGS).fetch_one(tx).await?)
}

/// Returns a pool that runs `text` on each new connection.
async fn pool_after(text: String, url: &str) -> Outcome<MySqlPool> {
    let pool = MySqlPoolOptions::new().max_connections(1).after_connect(move |connection, _| {
        let text = text.clone();
        Box::pin(async move { raw_sql(AssertSqlSafe(text)).execute(connection).await.map(drop) })
    });
    Ok(pool.connect(url).await?)
}

#[tokio::test]
async fn lower_timeouts_of_the_operator_are_kept() -> Outcome {
    let url = database("limits").await?;
    // The timeouts are in seconds. `stay` is true where they are lower than the lock's limit of
    // 60 s.
    for (lock, idle, statement, stay) in
        [(20, 25, 30, true), (1000, 1000, 1000, false), (1000, 28800, 0, false)]
    {
        let set = format!(
            "SET SESSION innodb_lock_wait_timeout = {lock} \
                 /*M!100300 , SESSION idle_transaction_timeout = {idle}, SESSION max_statement_time = {statement} */ \
                 /*!50708 , SESSION wait_timeout = {idle}, SESSION max_execution_time = {} */",
            statement * 1000
        );
        let pool = pool_after(set, &url).await?;
        let before: String = query_scalar(SETTINGS).fetch_one(&pool).await?;
        let within = soon("a call", settings(&over(&pool).await?)).await?;
        assert_eq!(within == before, stay, "{before}: {within}");
        if !stay {
            let limits = within.split(' ').map(str::parse::<f64>).collect::<Result<Vec<_>, _>>()?;
            // MySQL reports the statement timeout in milliseconds, and MariaDB in seconds.
            let [lock, idle, statement] = limits[..] else { panic!("{within}") };
            let is_limited = |limit: f64| limit > 0.0 && limit < 100.0;
            assert!(is_limited(lock) && is_limited(idle), "{within}");
            assert!(is_limited(statement) || is_limited(statement / 1000.0), "{within}");
        }
        let after: String = query_scalar(SETTINGS).fetch_one(&pool).await?;
        assert_eq!(after, before, "they are as they were");
    }
    Ok(())
}

#[zk_lock(path = "/orders/{id}", timeout = "60s", locks = locks, transactional(isolation = "serializable"))]
async fn order(locks: &Locks, id: i64, #[tx] tx: &mut MySqlConnection) -> Result<(), Problem> {
    query("INSERT INTO orders VALUES (?)").bind(id).execute(tx).await?;
    Ok(())
}

/// With `autocommit = 0` even a plain SELECT begins a transaction, after which the isolation level
/// can no longer be set.
#[tokio::test]
async fn g04_a_transaction_begins_on_a_connection_without_autocommit() -> Outcome {
    let url = database("manual").await?;
    let beside = MySqlPool::connect(&url).await?;
    raw_sql("CREATE TABLE orders (id BIGINT PRIMARY KEY)").execute(&beside).await?;
    let pool = pool_after("SET autocommit = 0".to_owned(), &url).await?;
    let locks = over(&pool).await?;
    for id in [1, 2] {
        soon("a call", order(&locks, id)).await?;
    }
    let twice = soon("a call", order(&locks, 2)).await;
    assert!(matches!(twice, Err(Problem::Database(_))), "{twice:?}");
    let rows: i64 = query_scalar("SELECT COUNT(*) FROM orders").fetch_one(&beside).await?;
    assert_eq!(rows, 2);
    locks.clean_fence(&pool, Duration::ZERO).await?;
    Ok(())
}
