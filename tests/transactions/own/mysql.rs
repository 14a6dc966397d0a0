use zklock_fixtures::Outcome;
use zklock_testkit::MySql;

/// Repeats the MariaDB tests on MySQL.
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> Outcome {
    MySql::repeat("mariadb::", &["fence_owners::", "usage::"]).await?;
    let usage = ["forms", "lists", "lost_commit", "routes", "without_lock"]
        .map(|file| format!("usage::mariadb::{file}::"));
    MySql::repeat("fence_owners::mariadb::", &[]).await?;
    for tests in &usage {
        MySql::repeat(tests, &[]).await?;
    }
    Ok(())
}
