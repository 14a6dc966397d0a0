//! A body that passes on a deadlock has a known outcome, unless it may have committed something.
//!
//! A non-transactional table affects all databases of its server, so each test starts a server.

use anyhow::Result;
use tokio::sync::Barrier;
use zklock::{
    Locks,
    sqlx::{MySqlConnection, MySqlPool, query, raw_sql},
};
use zklock_fixtures::{
    PATIENCE,
    mariadb::{Outcomes, eventually},
};
use zklock_testkit::MariaDb;

/// Lets two calls deadlock, and returns the victim's outcome. Each body runs `before` first. The victim
/// runs `after` before it returns the deadlock.
async fn outcome_of_victim(
    server: &MariaDb,
    before: &'static str,
    after: Option<&'static str>,
) -> Result<String> {
    let url = server.create_database("deadlocks").await?;
    let tables = "CREATE TABLE items (id int PRIMARY KEY, sold int); INSERT INTO items VALUES (1, 0), (2, 0); \
                  CREATE TABLE log (n int); CREATE TABLE plain_log (n int) ENGINE = MyISAM";
    server.sql(&url, tables).await?;
    let (outcomes, halfway) = (Outcomes::default(), Barrier::new(2));
    let pool = MySqlPool::connect(&url).await?;
    let locks = Locks::database(pool).default_timeout(PATIENCE).observer(outcomes.clone()).await?;
    let order = async |first: i32, second: i32| {
        let body = async |tx: &mut MySqlConnection| {
            let sell = |item| query("UPDATE items SET sold = sold + 1 WHERE id = ?").bind(item);
            raw_sql(before).execute(&mut *tx).await?;
            sell(first).execute(&mut *tx).await?;
            halfway.wait().await;
            let sold = sell(second).execute(&mut *tx).await;
            if let (Err(_), Some(after)) = (&sold, after) {
                raw_sql(after).execute(&mut *tx).await?;
            }
            anyhow::Ok(sold.map(drop)?)
        };
        locks.mutex(format!("/orders/{first}")).transaction(body).await
    };
    let (one, other) = tokio::join!(Box::pin(order(1, 2)), Box::pin(order(2, 1)));
    assert!(one.is_err() || other.is_err());
    let outcomes = outcomes.take();
    let mut failures = outcomes.iter().filter(|outcome| ["deadlock", "unknown"].contains(&outcome.as_str()));
    Ok(failures.next().cloned().unwrap_or_default())
}

#[tokio::test]
async fn g12_a_deadlock_that_the_body_passes_on_raises_no_alarm() -> Result<()> {
    let server = MariaDb::start().await?;
    // On a slow machine, the rollback can exceed its time limit.
    eventually(async || Ok((outcome_of_victim(&server, "DO 0", None).await? == "deadlock").then_some(())))
        .await
}

#[tokio::test]
async fn g12_a_deadlock_hides_no_write_that_has_survived() -> Result<()> {
    let server = MariaDb::start().await?;
    for (before, after) in [
        ("INSERT INTO log VALUES (1); COMMIT; BEGIN", None),
        ("INSERT INTO plain_log VALUES (1)", None),
        ("DO 0", Some("INSERT INTO log VALUES (1)")),
    ] {
        assert_eq!(outcome_of_victim(&server, before, after).await?, "unknown", "{before}; {after:?}");
    }
    Ok(())
}
