use zklock_testkit::MySql;

use crate::support::Outcome;

/// All of MariaDB's once more, where it is installed.
#[tokio::test]
async fn the_same_holds_on_mysql() -> Outcome {
    Ok(MySql::repeat("mariadb::", &[]).await?)
}
