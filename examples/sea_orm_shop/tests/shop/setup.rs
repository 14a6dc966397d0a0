//! Builds locks from SeaORM connections, and runs the program.

use sea_orm::{ConnectOptions, Database, DatabaseConnection};
use sea_orm_shop::Shop;
use zklock::{
    Error, sea_orm_pool,
    sqlx::{Postgres, Sqlite},
};
use zklock_testkit::until_answered;

use crate::support::postgres_url;

#[tokio::test]
async fn a_role_that_owns_only_its_schema_runs_the_shop() {
    let (server, url) = (zklock_testkit::Postgres::shared().await.unwrap(), postgres_url().await);
    // Roles belong to the whole server, so name this one after its database.
    let role = server.sql(&url, "SELECT current_database()").await.unwrap().trim().to_owned();
    let setup = format!(
        "CREATE ROLE {role} LOGIN; REVOKE ALL ON SCHEMA public FROM PUBLIC; \
         CREATE SCHEMA app AUTHORIZATION {role}"
    );
    server.sql(&url, &setup).await.unwrap();
    let (_, address) = url.split_once('@').unwrap();
    let start = async || {
        let mut options = ConnectOptions::new(format!("postgres://{role}@{address}"));
        options.set_schema_search_path("app");
        Shop::<Postgres>::start(Database::connect(options).await.unwrap()).await.unwrap()
    };
    let (first, second) = (start().await, start().await);

    first.open_account(1, 1000).await.unwrap();
    assert_eq!(first.pay(1, 300, "a").await, Ok(700));
    assert_eq!(second.pay(1, 300, "a").await, Ok(700));
    let _guard = first.locks.mutex("/shared").timeout(None).acquire().await.unwrap();
    assert!(until_answered(|| second.locks.mutex("/shared").try_acquire()).await.unwrap().is_none());

    let schemas = "SELECT DISTINCT schemaname FROM pg_tables WHERE tablename LIKE 'zklock%'";
    assert_eq!(server.sql(&url, schemas).await.unwrap().trim(), "app");
}

#[tokio::test]
async fn a_connection_without_the_right_pool_is_refused() {
    let error = sea_orm_pool::<Sqlite>(&DatabaseConnection::default()).unwrap_err();
    assert!(matches!(&error, Error::Config { reason, .. } if reason.contains("Disconnected")), "{error}");

    let sqlite = Database::connect("sqlite::memory:").await.unwrap();
    let error = sea_orm_pool::<Postgres>(&sqlite).unwrap_err();
    assert!(matches!(&error, Error::Config { reason, .. } if reason.contains("PostgreSQL")), "{error}");
}

#[tokio::test]
async fn the_program_runs_without_a_server() {
    let output = tokio::process::Command::new(env!("CARGO_BIN_EXE_sea_orm_shop")).output().await.unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(printed.matches("which leaves 700").count(), 4, "{printed}");
    assert!(printed.ends_with("the balance is 700\n"), "{printed}");
}
