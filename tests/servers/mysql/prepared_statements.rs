//! On MariaDB and MySQL, a call binds its values with one prepared statement.

use zklock::{
    Locks,
    sqlx::{MySql, MySqlConnection, MySqlPool, mysql::MySqlPoolOptions, raw_sql},
};
use zklock_fixtures::{Outcome, Problem, patient};
use zklock_testkit::{MariaDb, Proxy};

async fn pay(locks: &Locks, pool: &MySqlPool, key: &str, result: u32) -> Result<u32, Problem> {
    locks.mutex("/orders").once("pay", key).run(pool, async |_: &mut MySqlConnection| Ok(result)).await
}

#[tokio::test]
async fn binding_costs_a_call_on_a_known_connection_one_round_trip() -> Outcome {
    let url = MariaDb::shared().await?.create_database("binding").await?;
    let proxy = Proxy::start(&url).await?;
    let pool = MySqlPoolOptions::new().max_connections(1).connect(&proxy.url(&url)).await?;
    let locks = patient("memory:").await?;
    // These calls create the tables. Later calls on the connection advance the fence row with BEGIN.
    for key in ["a", "b", "c"] {
        pay(&locks, &pool, key, 0).await?;
    }

    for call in ["the first call", "the repeat"] {
        let bindings = proxy.count("SET @zklock_key");
        pay(&locks, &pool, "key", 0).await?;
        assert_eq!(bindings.seen(), 1, "{call}");
    }
    Ok(())
}

#[tokio::test]
async fn g14_a_call_works_on_a_server_that_refuses_to_prepare_statements() -> Outcome {
    let server = MariaDb::builder().option("--max-prepared-stmt-count=0").start().await?;
    let pool = MySqlPool::connect(&server.create_database("unprepared").await?).await?;
    let locks = patient("memory:").await?;
    for (key, result, expected) in [("a", 1, 1), ("b", 2, 2), ("a", 3, 1)] {
        assert_eq!(pay(&locks, &pool, key, result).await?, expected);
    }
    Ok(())
}

#[zklock::zk_lock(path = "/orders", locks = locks, transactional)]
async fn visit(locks: &Locks, #[tx] _tx: &mut MySqlConnection) -> Result<(), Problem> {
    Ok(())
}

#[tokio::test]
async fn g14_a_known_connection_claims_its_key_after_the_server_has_run_out_of_statements() -> Outcome {
    let server = MariaDb::start().await?;
    let pool =
        MySqlPoolOptions::new().max_connections(1).connect(&server.create_database("full").await?).await?;
    let locks = patient("memory:").pool(pool.clone()).await?;
    raw_sql(zklock::once_table_sql::<MySql>()).execute(&pool).await?;
    // Later calls on this connection advance the fence row with BEGIN, and so try to prepare their claim.
    for _ in 0..3 {
        visit(&locks).await?;
    }

    raw_sql("SET GLOBAL max_prepared_stmt_count = 0").execute(&pool).await?;
    for (key, result, expected) in [("a", 1, 1), ("b", 2, 2), ("a", 3, 1)] {
        assert_eq!(pay(&locks, &pool, key, result).await?, expected);
    }
    Ok(())
}
