//! On MariaDB and MySQL, a call binds its values with one prepared statement.

use zklock::{
    Locks,
    sqlx::{MySqlConnection, MySqlPool},
};
use zklock_fixtures::{Outcome, Problem, patient};
use zklock_testkit::{MariaDb, Proxy};

async fn pay(locks: &Locks, pool: &MySqlPool, key: &str, result: u32) -> Result<u32, Problem> {
    locks.mutex("/orders").once("pay", key).run(pool, async |_: &mut MySqlConnection| Ok(result)).await
}

#[tokio::test]
async fn binding_costs_a_call_two_round_trips_and_a_repeat_one() -> Outcome {
    let url = MariaDb::shared().await?.create_database("binding").await?;
    let proxy = Proxy::start(&url).await?;
    let (locks, pool) = (patient("memory:").await?, MySqlPool::connect(&proxy.url(&url)).await?);
    pay(&locks, &pool, "creates the tables", 0).await?;
    for round_trips in [2, 1] {
        let bindings = proxy.count("SET @zklock_key");
        pay(&locks, &pool, "key", 0).await?;
        assert_eq!(bindings.seen(), round_trips);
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
