use zklock_testkit::MySql;

use crate::support::Outcome;

/// Repeats the MariaDB tests on MySQL, if MySQL is installed.
#[tokio::test]
async fn the_same_holds_on_mysql() -> Outcome {
    Ok(MySql::repeat("mariadb::", &[]).await?)
}
