//! Tests which errors of a body count as a sign that its server has stopped being a primary.

use anyhow::Result;
use zklock::{
    Locks,
    sqlx::{self, AssertSqlSafe},
    zk_lock,
};
use zklock_fixtures::{empty, with_long_limits};

use super::{
    Connection,
    inner::{copies, create_tables, insert},
};

/// Writes the entry `number`, and fails with the error of that number in its first run.
#[zk_lock(
    path = "/payment",
    once(name = "pay", key = "{number}", skip(runs)),
    retry = 1,
    locks = locks,
    transactional
)]
async fn pay(locks: &Locks, number: i64, runs: &mut u32, #[tx] tx: &mut Connection) -> Result<()> {
    *runs += 1;
    insert(tx, number).await?;
    if *runs == 1 {
        let signal = format!("SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = {number}");
        sqlx::raw_sql(AssertSqlSafe(signal)).execute(tx).await?;
    }
    Ok(())
}

#[tokio::test]
async fn g14_a_key_repeats_a_body_that_meets_a_switchover() -> Result<()> {
    let (url, _owner) = empty::mariadb().await?;
    let pool = create_tables(&url).await?;
    let locks = with_long_limits("memory:").pool(pool.clone()).await?;

    for number in [1047, 1836, 3098, 3100, 4094] {
        let mut runs = 0;
        Box::pin(pay(&locks, number, &mut runs)).await?;
        assert_eq!((runs, copies(&pool, number).await?), (2, 1), "error {number}");
    }

    // Error 1290 counts only if its message names the option `read_only`.
    let mut runs = 0;
    Box::pin(pay(&locks, 1290, &mut runs)).await.unwrap_err();
    assert_eq!((runs, copies(&pool, 1290).await?), (1, 0));
    Ok(())
}

#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> zklock_fixtures::Outcome {
    Ok(zklock_testkit::MySql::repeat("demotions::", &[]).await?)
}
