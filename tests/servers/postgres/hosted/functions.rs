//! Security checks of providers change the settings and the rights of zklock's functions.

use anyhow::Result;
use zklock::{Error, Locks, sqlx::PgPool};
use zklock_fixtures::PATIENCE;
use zklock_testkit::Postgres;

use super::{connect, database, touch};

async fn reserve(locks: &Locks, pool: &PgPool) -> Result<Result<(), Error>> {
    let mut tx = pool.begin().await?;
    let result = locks.mutex("/stock").until_commit(&mut tx).await.map(drop);
    if result.is_ok() {
        tx.commit().await?;
    } else {
        tx.rollback().await?;
    }
    Ok(result)
}

/// Returns the statements between backticks in the message of `error`, which must not be retryable.
fn cures(error: &Error) -> String {
    assert!(matches!(error, Error::Config { .. }) && !error.is_retryable(), "{error:?}");
    let message = error.to_string();
    let is_statement = |text: &&str| text.starts_with("ALTER ") || text.starts_with("GRANT ");
    message.split('`').filter(is_statement).collect::<Vec<_>>().join("; ")
}

#[tokio::test]
async fn a_changed_search_path_of_the_functions_works_or_is_named() -> Result<()> {
    let server = Postgres::shared().await?;
    let (admin, url) = database(server, "CREATE SCHEMA other AUTHORIZATION APP").await?;
    let pool = PgPool::connect(&url).await?;
    let running = connect(&pool).await?;
    touch(&running, 1, PATIENCE).await?;
    reserve(&running, &pool).await??;
    server.sql(&url, "CREATE TABLE other.zklock_fence (LIKE zklock_fence INCLUDING ALL)").await?;

    for (setting, works) in [
        ("= ''", false),
        ("= pg_catalog, pg_temp", false),
        ("= other, public", false),
        ("= pg_catalog, public, other", true),
        ("FROM CURRENT", true),
    ] {
        for function in ["zklock_begin_v3", "zklock_until_commit_v2"] {
            server.sql(&admin, &format!("ALTER FUNCTION {function} SET search_path {setting}")).await?;
        }

        let restarted = connect(&pool).await?;
        let mut cure = String::new();
        for locks in [&running, &restarted] {
            touch(locks, 1, PATIENCE).await?;
            let result = reserve(locks, &pool).await?;
            assert_eq!(result.is_ok(), works, "{setting}: {result:?}");
            cure = result.err().map_or_default(|error| cures(&error));
        }
        assert_eq!(server.sql(&url, "SELECT count(*) FROM other.zklock_fence").await?, "0", "{setting}");

        if !works {
            server.sql(&admin, &cure).await?;
            reserve(&running, &pool).await??;
        }
        restarted.close().await;
    }
    Ok(())
}

#[tokio::test]
async fn until_commit_works_if_the_catalog_of_functions_is_hidden() -> Result<()> {
    let (_, url) = database(Postgres::shared().await?, "REVOKE SELECT ON pg_proc FROM PUBLIC").await?;
    let pool = PgPool::connect(&url).await?;
    Ok(reserve(&connect(&pool).await?, &pool).await??)
}

#[tokio::test]
async fn until_commit_names_the_grants_that_a_role_lacks() -> Result<()> {
    let server = Postgres::shared().await?;
    let (admin, url) = database(server, "").await?;
    let role = admin.rsplit('/').next().unwrap();
    server.sql(&admin, zklock::fence_table_sql::<zklock::sqlx::Postgres>()).await?;
    server.sql(&admin, zklock::until_commit_function_sql()).await?;
    let pool = PgPool::connect(&url).await?;
    let locks = connect(&pool).await?;

    for rights in ["ALL ON zklock_fence", "EXECUTE ON FUNCTION zklock_until_commit_v2"] {
        server.sql(&admin, &format!("REVOKE {rights} FROM PUBLIC, {role}")).await?;
        let error = reserve(&locks, &pool).await?.unwrap_err();
        server.sql(&admin, &cures(&error).replace("ROLE", role)).await?;
        reserve(&locks, &pool).await??;
    }
    Ok(())
}
