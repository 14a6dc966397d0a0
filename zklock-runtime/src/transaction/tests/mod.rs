//! Tests of transactions against real databases. Most tests run on every database, and construct
//! their holds directly without a lock store.

mod database;
mod lab;

mod cancelled;
mod ended;
mod expired;
mod fenced;
#[cfg(any(feature = "postgres", feature = "mysql"))]
mod floor;
#[cfg(feature = "mysql")]
mod galera;
mod join;
#[cfg(any(feature = "postgres", feature = "mysql"))]
mod lock_attempts;
mod lost_commit;
mod maintenance;
mod proofs;
mod records;
mod replicas;
#[cfg(any(feature = "postgres", feature = "mysql"))]
mod second_connection;
mod several;
#[cfg(any(feature = "postgres", feature = "mysql"))]
mod stale_tokens;
mod sweep;
#[cfg(any(feature = "postgres", feature = "mysql"))]
mod transaction_lock;
#[cfg(feature = "postgres")]
mod until_commit;

/// Generates a test for each case on PostgreSQL and on MariaDB.
macro_rules! on_each_server {
    ($($case:ident),* $(,)?) => {
        #[cfg(feature = "postgres")]
        mod postgres {
            $(
                #[tokio::test]
                #[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
                async fn $case() { super::$case::<sqlx::Postgres>().await }
            )*
        }
        #[cfg(feature = "mysql")]
        mod mariadb {
            $(
                #[tokio::test]
                #[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
                async fn $case() { super::$case::<sqlx::MySql>().await }
            )*
        }
    };
}
use on_each_server;

/// Generates a test for each case on PostgreSQL, MariaDB and SQLite. The cases after
/// `; except_on_sqlite:` need two transactions that write at the same time.
macro_rules! on_each_database {
    ($($case:ident),* $(; except_on_sqlite: $($server_case:ident),*)? $(,)?) => {
        $crate::transaction::tests::on_each_server!($($case),* $($(, $server_case)*)?);
        #[cfg(feature = "sqlite")]
        mod sqlite {
            $(#[tokio::test] async fn $case() { super::$case::<sqlx::Sqlite>().await })*
        }
    };
}
use on_each_database;

/// Runs all MariaDB tests again on MySQL.
#[cfg(feature = "mysql")]
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() {
    // That test hides the fence table behind a temporary table, which MySQL cannot read twice in
    // one statement.
    let except = ["a_missing_fence_row_does_not_prove_a_rollback"];
    zklock_testkit::MySql::repeat("mariadb", &except).await.unwrap();
}
