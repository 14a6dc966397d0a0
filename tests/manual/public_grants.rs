//! The manual's statement for a PostgreSQL database that grants every new table to the roles of a public API.

use zklock::{
    Error, Locks,
    sqlx::{self, PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{Outcome, PATIENCE};
use zklock_testkit::Postgres;

#[zk_lock(path = "/orders/{id}", once, locks = locks, transactional)]
async fn pay(locks: &Locks, id: u32, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn the_roles_of_the_api_lose_all_access_and_the_service_keeps_working() -> Outcome {
    const GRANTED: &str = "SELECT count(*) FROM pg_class \
        WHERE relname ~ '^zklock_' AND relacl::text ~ '(anon|authenticated)='";

    let server = Postgres::shared().await?;
    let url = server.create_database("grants").await?;
    let roles = "CREATE ROLE anon; CREATE ROLE authenticated; CREATE ROLE api_owner LOGIN; \
        GRANT CREATE ON SCHEMA public TO api_owner; \
        ALTER DEFAULT PRIVILEGES FOR ROLE api_owner GRANT ALL ON TABLES TO anon, authenticated; \
        ALTER DEFAULT PRIVILEGES FOR ROLE api_owner GRANT ALL ON SEQUENCES TO anon, authenticated";
    server.sql(&url, roles).await?;

    let owner = url.replace("postgres@", "api_owner@");
    server.sql(&owner, zklock::lock_tables_sql::<sqlx::Postgres>()).await?;
    server.sql(&owner, zklock::fence_table_sql::<sqlx::Postgres>()).await?;
    server.sql(&owner, zklock::once_table_sql::<sqlx::Postgres>()).await?;
    assert_ne!(server.sql(&url, GRANTED).await?, "0");

    let page = include_str!("../../docs/stores/postgres.md");
    let mut statements = page.split("```").filter_map(|block| block.strip_prefix("sql\n"));
    let revoke = statements.find(|sql| sql.starts_with("REVOKE")).ok_or("the page has no REVOKE")?;
    server.sql(&owner, revoke).await?;

    let locks = Locks::database(PgPool::connect(&owner).await?).default_timeout(PATIENCE).await?;
    pay(&locks, 1).await?;
    locks.mutex("/reports").acquire().await?.release().await?;
    assert_eq!(server.sql(&url, GRANTED).await?, "0");
    Ok(())
}
