use zklock_fixtures::Outcome;
use zklock_testkit::MySql;

/// Repeats the MariaDB tests on MySQL, except those that need a feature of MariaDB.
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> Outcome {
    Ok(MySql::repeat("mariadb::", &["retrying::"]).await?)
}
