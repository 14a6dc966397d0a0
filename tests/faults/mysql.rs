use zklock_testkit::MySql;

use crate::support::Outcome;

/// All of MariaDB's once more, where it is installed.
#[tokio::test]
async fn the_same_holds_on_mysql() -> Outcome {
    // These kill their server, and the one that is given to them is shared.
    let except = ["g13_a_database_that_is_down", "g12_a_database_that_dies"];
    Ok(MySql::repeat("mariadb::", &except).await?)
}
