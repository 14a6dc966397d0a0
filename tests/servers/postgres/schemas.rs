//! Tests of PostgreSQL connections whose `search_path` or role differs from that of a new
//! connection.

use zklock::{
    Error, Locks, LocksBuilder,
    sqlx::{self, AssertSqlSafe, PgConnection, postgres::PgPoolOptions},
    zk_lock,
};
use zklock_fixtures::{Outcome, Problem, are_locks_in_database, shop::memory_or_database, soon};
use zklock_testkit::{Postgres, Proxy, Request};

#[zk_lock(path = "/orders/{id}", locks = locks, timeout = "60s", transactional)]
async fn order(locks: &Locks, id: i64, sets: &str, #[tx] tx: &mut PgConnection) -> Result<(), Problem> {
    sqlx::raw_sql(AssertSqlSafe(sets.to_owned())).execute(&mut *tx).await?;
    take(locks, tx, id).await
}

#[zk_lock(path = "/goods/{id}", locks = locks, timeout = "60s", transactional)]
async fn take(locks: &Locks, #[tx(join)] tx: &mut PgConnection, id: i64) -> Result<(), Problem> {
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

fn builder(database: &str) -> LocksBuilder {
    Locks::builder(memory_or_database().url(database))
}

async fn fence_tables(url: &str) -> Outcome<String> {
    let tables = "SELECT string_agg(schemaname, ' ') FROM pg_tables WHERE tablename = 'zklock_fence'";
    Ok(Postgres::shared().await?.sql(url, tables).await?)
}

/// Each tenant has a schema, and the body switches its `search_path` to that schema.
#[tokio::test]
async fn g02_a_body_that_changes_the_search_path_uses_the_common_fence_table() -> Outcome {
    let server = Postgres::shared().await?;
    let url = server.create_database("tenants").await?;
    server.sql(&url, "CREATE SCHEMA tenant").await?;
    let pool = PgPoolOptions::new().max_connections(1).connect(&url).await?;
    let locks = builder(&url).pool(pool).connect().await?;
    for (id, sets) in
        [(1, "SET LOCAL search_path = tenant"), (2, "SET search_path = tenant"), (3, "SELECT 1")]
    {
        soon("a call", order(&locks, id, sets)).await?;
        assert_eq!(fence_tables(&url).await?, "public", "after {sets}");
    }
    Ok(())
}

/// The caller's transaction switches to another schema, but the pool's calls use `public`. With a
/// pool of one connection, zklock cannot borrow a second connection to find that out.
#[tokio::test]
async fn g02_a_callers_transaction_in_another_schema_uses_the_common_fence_table() -> Outcome {
    let server = Postgres::shared().await?;
    for (connections, is_first) in [(1, true), (2, true), (1, false)] {
        let url = server.create_database("tenants").await?;
        server.sql(&url, "CREATE SCHEMA tenant").await?;
        let pool = PgPoolOptions::new().max_connections(connections).connect(&url).await?;
        let locks = Locks::builder(&url).pool(pool.clone()).connect().await?;
        if !is_first {
            soon("a call", order(&locks, 1, "SELECT 1")).await?;
        }
        let mut outer = pool.begin_with("BEGIN; SET LOCAL search_path = tenant").await?;
        soon("a call", take(&locks, &mut outer, 1)).await?;
        outer.commit().await?;
        assert_eq!(fence_tables(&url).await?, "public", "{connections}, {is_first}");
    }
    Ok(())
}

#[tokio::test]
async fn g02_a_new_password_does_not_move_the_fence() -> Outcome {
    let server = Postgres::shared().await?;
    let url = server.create_database("tenants").await?;
    server.sql(&url, "CREATE SCHEMA tenant").await?;
    let pool = PgPoolOptions::new().max_connections(1).connect(&url).await?;
    let locks = builder(&url).pool(pool.clone()).connect().await?;
    soon("a call", order(&locks, 1, "SET search_path = tenant")).await?;
    pool.set_connect_options(url.parse()?);
    soon("a call", order(&locks, 2, "SELECT 1")).await?;
    assert_eq!(fence_tables(&url).await?, "public");
    Ok(())
}

#[zk_lock(
    path = "/payments",
    once(name = "pay", key = "{key}", skip(sets)),
    locks = locks,
    timeout = "60s",
    transactional
)]
async fn pay(locks: &Locks, key: &str, sets: &str, #[tx] tx: &mut PgConnection) -> Result<i64, Problem> {
    sqlx::raw_sql(AssertSqlSafe(sets.to_owned())).execute(&mut *tx).await?;
    Ok(sqlx::query_scalar("SELECT txid_current()").fetch_one(tx).await?)
}

#[tokio::test]
async fn g14_a_body_that_changes_the_search_path_runs_once_per_key() -> Outcome {
    let server = Postgres::shared().await?;
    let url = server.create_database("tenants").await?;
    server.sql(&url, "CREATE SCHEMA tenant").await?;
    let pool = PgPoolOptions::new().max_connections(1).connect(&url).await?;
    let locks = builder(&url).pool(pool).await?;
    for sets in ["SET LOCAL search_path = tenant", "SET search_path = tenant", "SELECT 1"] {
        let first = soon("a call", pay(&locks, sets, sets)).await?;
        assert_eq!(soon("a repeat", pay(&locks, sets, sets)).await?, first, "after {sets}");
    }
    Ok(())
}

/// An earlier release may have left a fence table in a tenant's schema.
#[tokio::test]
async fn g02_the_first_call_with_once_does_not_move_the_fence() -> Outcome {
    let server = Postgres::shared().await?;
    let url = server.create_database("tenants").await?;
    let fence = zklock::fence_table_sql::<sqlx::Postgres>();
    server.sql(&url, &format!("{fence}; CREATE SCHEMA tenant; SET search_path = tenant; {fence}")).await?;
    let pool = PgPoolOptions::new().max_connections(1).connect(&url).await?;
    let locks = builder(&url).pool(pool).await?;
    soon("a call", order(&locks, 1, "SET search_path = tenant")).await?;
    soon("a call", pay(&locks, "a", "SELECT 1")).await?;
    soon("a call", order(&locks, 2, "SELECT 1")).await?;
    assert_eq!(server.sql(&url, "SELECT count(*) FROM tenant.zklock_fence").await?, "0");
    Ok(())
}

#[tokio::test]
async fn g02_a_callers_transaction_on_a_tenants_pool_uses_the_common_fence_table() -> Outcome {
    let server = Postgres::shared().await?;
    let url = server.create_database("tenants").await?;
    server.sql(&url, "CREATE SCHEMA tenant").await?;
    let locks = Locks::builder(&url).pool(sqlx::PgPool::connect(&url).await?).await?;
    let options = url.parse::<sqlx::postgres::PgConnectOptions>()?.options([("search_path", "tenant")]);
    let mut outer = sqlx::PgPool::connect_with(options).await?.begin().await?;
    soon("a call", take(&locks, &mut outer, 1)).await?;
    outer.commit().await?;
    assert_eq!(fence_tables(&url).await?, "public");
    Ok(())
}

/// zklock first expects its tables in the first schema of the `search_path`. It must still find
/// them when a migration creates them in another schema.
#[tokio::test]
async fn tables_that_a_later_migration_creates_are_found() -> Outcome {
    let server = Postgres::shared().await?;
    let url = server.create_database("migrated").await?;
    server.sql(&url, "CREATE SCHEMA app").await?;
    if are_locks_in_database() {
        server.sql(&url, zklock::lock_tables_sql::<sqlx::Postgres>()).await?;
    }
    let options = url.parse::<sqlx::postgres::PgConnectOptions>()?.options([("search_path", "app,public")]);
    let locks = builder(&url).migrate(false).pool(sqlx::PgPool::connect_with(options).await?).await?;
    for table in [zklock::fence_table_sql::<sqlx::Postgres>(), zklock::once_table_sql::<sqlx::Postgres>()] {
        let refused = soon("an answer", pay(&locks, "a", "SELECT 1")).await;
        assert!(matches!(refused, Err(Problem::Lock(Error::Config { .. }))), "{refused:?}");
        server.sql(&url, table).await?;
    }
    soon("a call", pay(&locks, "a", "SELECT 1")).await?;
    Ok(())
}

/// The pool's `after_connect` hook changes the `search_path` of every connection.
#[tokio::test]
async fn g02_the_search_path_of_the_pool_selects_the_fence_table() -> Outcome {
    let server = Postgres::shared().await?;
    let url = server.create_database("schemas").await?;
    server.sql(&url, "CREATE SCHEMA app").await?;
    let pool = PgPoolOptions::new().max_connections(2).after_connect(|connection, _| {
        Box::pin(async move {
            sqlx::raw_sql("SET search_path = app").execute(connection).await?;
            Ok(())
        })
    });
    let locks = builder(&url).pool(pool.connect(&url).await?).connect().await?;
    for id in 1..=3 {
        soon("a call", order(&locks, id, "SELECT 1")).await?;
    }
    assert_eq!(fence_tables(&url).await?, "app");
    Ok(())
}

/// zklock opens a new connection to find the outcome of an unanswered COMMIT. That connection lacks
/// the role that the pool sets, so it might not be allowed to see the schema.
#[tokio::test]
async fn g12_a_role_that_a_pool_sets_causes_no_unknown_commit() -> Outcome {
    let server = Postgres::shared().await?;
    let url = server.create_database("roles").await?;
    let user = url.rsplit('/').next().ok_or("the URL names no database")?;
    let roles = format!(
        "CREATE ROLE {user}_owner; CREATE ROLE {user} LOGIN NOINHERIT IN ROLE {user}_owner; \
         CREATE SCHEMA app AUTHORIZATION {user}_owner"
    );
    server.sql(&url, &roles).await?;
    let proxy = Proxy::start(&url).await?;
    let set = format!("SET ROLE {user}_owner; SET search_path = app");
    let pool = PgPoolOptions::new().after_connect(move |connection, _| {
        let set = AssertSqlSafe(set.clone());
        Box::pin(async move { sqlx::raw_sql(set).execute(connection).await.map(drop) })
    });
    let login = proxy.url(&url).parse::<sqlx::postgres::PgConnectOptions>()?.username(user);
    let locks = builder(&url).pool(pool.connect_with(login).await?).await?;
    soon("a call", order(&locks, 1, "SELECT 1")).await?;

    let lost = proxy.swallow_reply(Request::Commit, 1);
    soon("a call", order(&locks, 1, "SELECT 1")).await?;
    assert!(lost.has_fired());
    let _dropped = proxy.drop_request(Request::Commit, 1);
    let result = soon("an answer", order(&locks, 1, "SELECT 1")).await;
    assert!(matches!(result, Err(Problem::Lock(Error::NotCommitted { .. }))), "{result:?}");
    assert_eq!(fence_tables(&url).await?, "app");
    Ok(())
}

zklock_fixtures::also_with_locks_in_database! {
    g02_a_body_that_changes_the_search_path_uses_the_common_fence_table
    g02_a_new_password_does_not_move_the_fence
    g14_a_body_that_changes_the_search_path_runs_once_per_key
    g02_the_first_call_with_once_does_not_move_the_fence
    tables_that_a_later_migration_creates_are_found
    g02_the_search_path_of_the_pool_selects_the_fence_table
    g12_a_role_that_a_pool_sets_causes_no_unknown_commit
}
