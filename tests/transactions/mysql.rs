use zklock_fixtures::Outcome;
use zklock_testkit::MySql;

/// Repeats the MariaDB tests of routes and of waiting on MySQL.
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> Outcome {
    // The other cases run only on MariaDB, and some of them use its settings.
    for cases in [
        "forms",
        "retry",
        "retry_broken",
        "retry_innodb",
        "retry_nested",
        "routes",
        "sharing",
        "two_writers",
        "waiting",
    ] {
        MySql::repeat(&format!("mariadb::{cases}::"), &[]).await?;
    }
    for tests in [
        "readers::mariadb::",
        "unfenced_rows::mariadb::",
        "unfenced_rows::g02",
        "unfenced_rows::an_import",
        "rules::",
        "lost_transaction::",
        "shared_holders::a_semaphore",
        "shared_holders::g12",
    ] {
        MySql::repeat(tests, &[]).await?;
    }
    // These tests read the counters of the whole server, so each one runs alone.
    let counting = ["innodb_costs::inner_locks_add", "innodb_costs::an_import"];
    for test in counting {
        MySql::repeat(test, &[]).await?;
    }
    MySql::repeat("innodb_costs::", &counting).await?;
    // A non-transactional table affects the whole server, so these tests run alone too.
    for test in [
        "g12_a_deadlock_that",
        "g12_a_deadlock_with",
        "g12_a_lock_timeout",
        "g12_no_write",
        "g14_an_outage",
        "g14_a_demotion",
    ] {
        MySql::repeat(&format!("surviving_writes::{test}"), &[]).await?;
    }
    Ok(())
}
