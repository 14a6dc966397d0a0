//! A `once` call that returns `()` must remove its mark, and still works wherever it did without one.

use anyhow::Result;
use zklock::{
    Locks,
    sqlx::{self, PgConnection, PgPool, SqliteConnection, SqlitePool},
    zk_lock,
};
use zklock_testkit::{Postgres, Proxy};

use crate::{database, in_memory};

#[zk_lock(path = "/orders/{id}", once, locks = locks, transactional(pool = source))]
async fn ship(
    locks: &Locks,
    source: impl zklock::Source<'_, sqlx::Postgres>,
    id: u32,
    body: &'static str,
    #[tx] tx: &mut PgConnection,
) -> Result<()> {
    sqlx::raw_sql(body).execute(tx).await?;
    Ok(())
}

/// Counts the records that earlier releases would not read as `()`.
const MARKED: &str = "SELECT count(answer) FROM zklock_once";

#[tokio::test]
async fn g14_an_empty_result_is_stored_as_null_whatever_the_body_does() -> Result<()> {
    let server = Postgres::shared().await?;
    let (admin, url) = database(server, "GRANT pg_monitor TO APP").await?;
    let pool = PgPool::connect(&url).await?;
    let locks = in_memory(&pool).await?;
    let bodies = [
        "SET LOCAL ROLE pg_monitor",
        "SET LOCAL search_path = pg_catalog",
        "UPDATE zklock_once SET expires_at = NULL",
        "DELETE FROM zklock_once",
    ];
    for (id, body) in (10..).zip(bodies) {
        ship(&locks, &pool, id, body).await?;
        let mut outer = pool.begin().await?;
        ship(&locks, &mut outer, id + 10, body).await?;
        outer.commit().await?;
        assert_eq!(server.sql(&admin, MARKED).await?, "0", "{body}");
    }
    ship(&locks, &pool, 1, "SET TRANSACTION READ ONLY").await?;
    assert!(ship(&locks, &pool, 2, "COMMIT").await.is_err());
    sqlx::raw_sql("REVOKE UPDATE ON zklock_once FROM CURRENT_USER").execute(&pool).await?;
    ship(&locks, &pool, 3, "SELECT").await?;
    assert_eq!(server.sql(&admin, MARKED).await?, "0");
    Ok(())
}

#[tokio::test]
async fn g14_an_empty_result_is_stored_as_null_on_sqlite() -> Result<()> {
    let pool = SqlitePool::connect("sqlite::memory:").await?;
    let locks = in_memory(&pool).await?;
    for text in ["DELETE FROM zklock_once", "SELECT 1"] {
        let body =
            async |tx: &mut SqliteConnection| anyhow::Ok(sqlx::raw_sql(text).execute(tx).await.map(drop)?);
        locks.mutex("/orders").once("ship", text).run(&pool, body).await?;
    }
    assert_eq!(sqlx::query_scalar::<_, i64>(MARKED).fetch_one(&pool).await?, 0);
    Ok(())
}

#[tokio::test]
async fn an_empty_result_needs_no_statement_with_the_key_and_no_predicate_lock() -> Result<()> {
    let (url, _) = database(Postgres::shared().await?, "").await?;
    let proxy = Proxy::start(&url).await?;
    let pool = PgPool::connect(&proxy.url(&url)).await?;
    let locks = in_memory(&pool).await?;
    let by_key = proxy.count("once_key = $2");
    ship(&locks, &pool, 1, "SELECT").await?;
    sqlx::raw_sql("ANALYZE zklock_once").execute(&pool).await?;
    let mut outer = pool.begin_with("BEGIN ISOLATION LEVEL SERIALIZABLE").await?;
    ship(&locks, &mut outer, 2, "SELECT").await?;
    let state = "SELECT count(*), current_setting('enable_seqscan')::bool FROM pg_locks WHERE mode = 'SIReadLock' \
                 AND pid = pg_backend_pid() AND relation::regclass::text LIKE 'zklock_once%'";
    assert_eq!(sqlx::query_as::<_, (i64, bool)>(state).fetch_one(&mut *outer).await?, (0, true));
    assert_eq!(by_key.seen(), 0);
    Ok(())
}
