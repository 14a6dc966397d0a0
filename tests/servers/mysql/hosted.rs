//! MariaDB as a replica, as a node of a cluster, and with unusual tables.

use anyhow::Result;
use zklock::{
    Error, Locks,
    sqlx::{self, MySqlConnection, MySqlPool, mysql::MySqlPoolOptions},
    zk_lock,
};
use zklock_fixtures::{
    PATIENCE,
    hosted::{error_of, in_memory},
    log,
};
use zklock_testkit::{MariaDb, Proxy, Request};

#[zk_lock(path = "/payments", once(name = "pay", key = "{key}", skip(body)), locks = locks, transactional)]
async fn pay(locks: &Locks, key: u32, body: &'static str, #[tx] tx: &mut MySqlConnection) -> Result<()> {
    sqlx::raw_sql(body).execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn g12_a_versioned_table_without_transactions_makes_a_lost_commit_unknown() -> Result<()> {
    let server = MariaDb::start().await?;
    let url = server.create_database("hosted").await?;
    server.sql(&url, "CREATE TABLE audit (id int) ENGINE = Aria WITH SYSTEM VERSIONING").await?;
    let network = Proxy::start(&url).await?;
    let locks = in_memory(&MySqlPool::connect(&network.url(&url)).await?).await?;
    pay(&locks, 0, "DO 0").await?;
    let _lost = network.drop_request(Request::Commit, 1);
    let error = error_of(pay(&locks, 1, "INSERT INTO audit VALUES (1)").await);
    assert_eq!(server.sql(&url, "SELECT count(*) FROM audit").await?, "1");
    assert!(matches!(error, Error::CommitUnknown { .. }), "{error}");
    Ok(())
}

#[tokio::test]
async fn a_read_only_connection_leaves_the_pool() -> Result<()> {
    let url = MariaDb::shared().await?.create_database("hosted").await?;
    let pool = MySqlPoolOptions::new().max_connections(1).connect(&url).await?;
    let locks = in_memory(&pool).await?;
    pay(&locks, 0, "SET SESSION TRANSACTION READ ONLY").await?;
    if let failed @ Err(_) = pay(&locks, 1, "DO 0").await {
        assert!(error_of(failed).is_retryable());
    }
    pay(&locks, 1, "DO 0").await
}

#[zk_lock(path = "/unfenced", locks = locks, transactional(unfenced))]
async fn run_unfenced(locks: &Locks, body: &'static str, #[tx] tx: &mut MySqlConnection) -> Result<u64> {
    sqlx::raw_sql(body).execute(&mut *tx).await?;
    Ok(sqlx::query_scalar("SELECT CONNECTION_ID()").fetch_one(tx).await?)
}

#[tokio::test]
async fn a_failed_unfenced_call_closes_its_read_only_connection() -> Result<()> {
    let server = MariaDb::start().await?;
    let locks = in_memory(&MySqlPoolOptions::new().max_connections(1).connect(&server.url()).await?).await?;
    server.sql(&server.url(), "SET GLOBAL read_only = ON").await?;
    let first = run_unfenced(&locks, "DO 0").await?;
    assert_eq!(run_unfenced(&locks, "DO 0").await?, first);
    assert!(run_unfenced(&locks, "SIGNAL SQLSTATE '45000'").await.is_err());
    assert_ne!(run_unfenced(&locks, "DO 0").await?, first);
    Ok(())
}

#[tokio::test]
async fn a_read_only_storage_engine_is_an_outage() -> Result<()> {
    let server = MariaDb::builder().option("--innodb-read-only").start().await?;
    // This server cannot create the lock tables, so provoke its reply with a table of its own.
    let pool = MySqlPool::connect(&server.url()).await?;
    let reply = sqlx::raw_sql("DELETE FROM innodb_table_stats").execute(&pool).await.unwrap_err();
    let error = zklock_fixtures::errors::caused_by("unavailable", reply);
    assert!(error.is_retryable() && error.to_string().contains("connect to the primary"), "{error}");
    Ok(())
}

#[tokio::test]
async fn a_login_that_lacks_tls_is_told_so() -> Result<()> {
    let server = MariaDb::shared().await?;
    let url = server.create_database("hosted").await?;
    server.sql(&url, "CREATE USER IF NOT EXISTS encrypted REQUIRE SSL").await?;
    let error = Locks::builder(&url.replace("root@", "encrypted@")).await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("may require TLS"), "{error}");
    Ok(())
}

#[tokio::test]
async fn a_node_of_galera_is_reported() -> Result<()> {
    log::start();
    let server = MariaDb::builder().galera().start().await?;
    Locks::builder(&server.url()).connect_timeout(PATIENCE).await?;
    assert!(!log::lines_with(&["several writers", "wsrep_on"]).is_empty());
    Ok(())
}

#[tokio::test]
async fn a_body_that_gives_up_the_role_with_the_privileges_is_not_retryable() -> Result<()> {
    let server = MariaDb::start().await?;
    let url = server.create_database("hosted").await?;
    let roles = format!(
        "CREATE ROLE shop, guest; CREATE USER app; GRANT ALL ON {}.* TO shop; GRANT shop TO app; \
         GRANT guest TO app; SET DEFAULT ROLE shop FOR app",
        url.rsplit('/').next().unwrap()
    );
    server.sql(&url, &roles).await?;
    let locks = Locks::database(MySqlPool::connect(&url.replace("root@", "app@")).await?);
    let locks = locks.connect_timeout(PATIENCE).session_timeout(PATIENCE);
    let locks = locks.default_timeout(PATIENCE).default_wait(PATIENCE).await?;
    for key in 0..2 {
        pay(&locks, key, "SET ROLE guest; SET ROLE shop").await?;
    }
    let error = error_of(pay(&locks, 2, "SET ROLE guest").await);
    assert!(error.to_string().contains("SET ROLE"), "{error}");
    assert!(
        !error.is_retryable() && matches!(error, Error::NotCommitted { rolled_back: true, .. }),
        "{error}"
    );
    Ok(())
}

#[tokio::test]
async fn the_advice_for_grants_on_single_tables_also_cures_a_missing_table() -> Result<()> {
    let url = super::database().await?;
    let (name, login) = super::user(&url, "USAGE").await?;
    let tables = zklock::lock_tables_sql::<sqlx::MySql>();
    let companions = [zklock::fence_table_sql::<sqlx::MySql>(), zklock::once_table_sql::<sqlx::MySql>()];
    for statement in [tables].iter().chain(&companions) {
        super::sql(&url, statement).await?;
    }
    super::sql(&url, &format!("DROP TABLE zklock_permits; GRANT SELECT ON zklock_server TO {name}")).await?;

    let connect = || zklock_fixtures::with_long_limits(&login).migrate(false);
    let message = connect().await.unwrap_err().to_string();
    let (advice, grants) = message.split_once('\n').unwrap();
    assert!(advice.contains("`zklock schema mysql`"), "{message}");

    super::sql(&url, tables).await?;
    super::sql(&url, &grants[..=grants.rfind(';').unwrap()]).await?;
    connect().await?.mutex("/a").acquire().await?.release().await?;
    Ok(())
}
