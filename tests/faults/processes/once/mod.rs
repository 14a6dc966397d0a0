//! Processes that are killed while they make calls with `once`.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

const LOCKS: &str = "ZKLOCK_TEST_CHILD_LOCKS";
const KEYS: &str = "ZKLOCK_TEST_CHILD_KEYS";
const FENCED: &str = "ZKLOCK_TEST_CHILD_FENCED";

#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> zklock_fixtures::Outcome {
    Ok(zklock_testkit::MySql::repeat("once::mariadb::", &[]).await?)
}

#[path = "."]
pub(crate) mod mariadb {
    use zklock_fixtures::payments::mariadb::{create, pool};

    pub(crate) mod killed;
    #[path = "../../../common/payments.rs"]
    mod payments;

    type Database = sqlx::MySql;
    type Connection = sqlx::MySqlConnection;
    type Shop = zklock_fixtures::Shop<Database>;

    /// The role that makes a child process run against this database.
    pub(crate) const ROLE: &str = "mariadb";
    /// The name of the 64-bit integer type in a `CAST`.
    const INTEGER: &str = "SIGNED";
}

#[path = "."]
pub(crate) mod postgres {
    use zklock_fixtures::payments::postgres::{create, pool};

    pub(crate) mod killed;
    #[path = "../../../common/payments.rs"]
    mod payments;

    type Database = sqlx::Postgres;
    type Connection = sqlx::PgConnection;
    type Shop = zklock_fixtures::Shop<Database>;

    /// The role that makes a child process run against this database.
    pub(crate) const ROLE: &str = "postgres";
    /// The name of the 64-bit integer type in a `CAST`.
    const INTEGER: &str = "BIGINT";
}

#[path = "."]
pub(crate) mod sqlite {
    use zklock_fixtures::payments::sqlite::{create, pool};

    pub(crate) mod killed;
    #[path = "../../../common/payments.rs"]
    mod payments;

    type Database = sqlx::Sqlite;
    type Connection = sqlx::SqliteConnection;
    type Shop = zklock_fixtures::Shop<Database>;

    /// The role that makes a child process run against this database.
    pub(crate) const ROLE: &str = "sqlite";
    /// The name of the 64-bit integer type in a `CAST`.
    const INTEGER: &str = "INTEGER";
}
