use zklock_fixtures::Outcome;
use zklock_testkit::MySql;

/// Repeats the MariaDB tests on MySQL, except those that need a feature of MariaDB.
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> Outcome {
    MySql::repeat("mariadb::", &["inner_locks::"]).await?;
    for tests in ["guards::g02", "lost_transaction::", "rules::mariadb::", "shared_locks::"] {
        MySql::repeat(tests, &[]).await?;
    }
    // These tests read the counters of the whole server, so each one runs alone.
    let counting = ["innodb_costs::inner_locks_add", "innodb_costs::an_import"];
    for test in counting {
        MySql::repeat(test, &[]).await?;
    }
    MySql::repeat("innodb_costs::", &counting).await?;
    Ok(())
}
