//! zklock's work stays bounded over the years, and does not hinder the database's other users.

use std::time::Duration;

use anyhow::Result;
use zklock::{
    Error, Locks,
    sqlx::{
        self, AssertSqlSafe, MySqlConnection, PgConnection, PgPool, mysql::MySqlPoolOptions,
        postgres::PgPoolOptions, raw_sql,
    },
    zk_lock,
};
use zklock_testkit::{MariaDb, Postgres};

const DAY: Duration = Duration::from_hours(24);

/// Returns a pool whose connections all stay open, and its `Locks`.
async fn postgres(connections: u32) -> Result<(PgPool, Locks)> {
    let url = Postgres::shared().await?.create_database("tenant").await?;
    let pool = PgPoolOptions::new().max_connections(connections).connect(&url).await?;
    Ok((pool.clone(), Locks::database(pool).default_timeout(None).await?))
}

async fn nothing<C>(_: &mut C) -> Result<(), Error> {
    Ok(())
}

/// Adds `count` copies of the fence row of `/a`, of which every `nth` is two days old.
async fn add_rows(pool: &PgPool, count: u32, nth: u32) -> Result<()> {
    let text = format!(
        "INSERT INTO zklock_fence SELECT '/copies/' || i, ensemble, token, attempt, writer, \
         now() - (i % {nth} = 0)::int * interval '2 days' FROM zklock_fence, generate_series(1, {count}) i WHERE path = '/a'"
    );
    Ok(raw_sql(AssertSqlSafe(text)).execute(pool).await.map(drop)?)
}

#[tokio::test]
async fn a_new_database_has_no_rows_to_clean() -> Result<()> {
    let postgres = PgPool::connect(&Postgres::shared().await?.create_database("tenant").await?).await?;
    let mariadb =
        sqlx::MySqlPool::connect(&MariaDb::shared().await?.create_database("tenant").await?).await?;
    let sqlite = sqlx::SqlitePool::connect("sqlite::memory:").await?;

    let locks = Locks::memory();
    assert_eq!(locks.clean_fence(&postgres, DAY).await?, 0);
    assert_eq!(locks.clean_fence(&mariadb, DAY).await?, 0);
    assert_eq!(locks.clean_fence(&sqlite, DAY).await?, 0);
    Ok(())
}

/// The owner of the transaction that a call joins.
#[derive(Clone, Copy, Debug)]
enum BegunBy {
    Application,
    Zklock,
}

impl BegunBy {
    const ALL: [Self; 2] = [Self::Application, Self::Zklock];

    async fn run(
        self,
        pool: &PgPool,
        locks: &Locks,
        body: impl AsyncFnOnce(&mut PgConnection) -> Result<()>,
    ) -> Result<()> {
        if let Self::Zklock = self {
            return Box::pin(locks.transaction(body)).await;
        }

        let mut tx = pool.begin().await?;
        Box::pin(body(&mut tx)).await?;
        Ok(tx.commit().await?)
    }
}

#[tokio::test]
async fn a_sweep_finishes_beside_a_joined_call_on_a_new_path() -> Result<()> {
    for begun_by in BegunBy::ALL {
        let (pool, locks) = postgres(4).await?;
        locks.mutex("/a").transaction(nothing::<PgConnection>).await?;
        add_rows(&pool, 12_000, 3000).await?;

        let body = async |tx: &mut PgConnection| {
            locks.all((0..6).map(|nth| format!("/new/{nth}"))).transaction_on(tx, nothing).await?;
            assert_eq!(locks.clean_fence(&pool, DAY).await?, 4, "{begun_by:?}");
            Ok(())
        };
        begun_by.run(&pool, &locks, body).await?;
    }
    Ok(())
}

/// After the stale holder's BEGIN, a sweep deletes the row of a newer holder, and raises the floor.
#[tokio::test]
async fn g02_a_joined_call_sees_a_floor_that_has_risen_since_begin() -> Result<()> {
    for begun_by in BegunBy::ALL {
        let (pool, locks) = postgres(4).await?;
        locks.mutex("/a").transaction(nothing::<PgConnection>).await?;
        let stale = locks.mutex("/new").acquire().await?;

        let body = async |tx: &mut PgConnection| {
            raw_sql("SELECT 1").execute(&mut *tx).await?;
            tokio::spawn(locks.mutex("/newer").transaction(nothing::<PgConnection>)).await??;
            assert_eq!(locks.clean_fence(&pool, Duration::ZERO).await?, 2);
            Ok(locks.mutex("/new").transaction_on(tx, nothing).await?)
        };
        let error = stale.run(begun_by.run(&pool, &locks, body)).await?.unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(Error::Fenced { .. })), "{begun_by:?}: {error}");
    }
    Ok(())
}

#[tokio::test]
async fn a_sweep_gives_up_at_a_locked_floor_and_keeps_its_connection() -> Result<()> {
    const BACKEND: &str = "SELECT concat(pg_backend_pid(), current_setting('lock_timeout'))";
    let (pool, locks) = postgres(2).await?;
    locks.mutex("/a").transaction(nothing::<PgConnection>).await?;
    add_rows(&pool, 1200, 1).await?;
    let mut old_release = pool.begin().await?;
    raw_sql("SELECT FROM zklock_fence WHERE path LIKE 'floor:%' FOR SHARE")
        .execute(&mut *old_release)
        .await?;
    let before: String = sqlx::query_scalar(BACKEND).fetch_one(&pool).await?;
    assert_eq!(locks.clean_fence(&pool, DAY).await.unwrap_err().kind(), "fence table");
    raw_sql("ROLLBACK; BEGIN").execute(&mut *old_release).await?;
    assert_eq!(locks.clean_fence(&pool, DAY).await?, 1200);
    assert_eq!(sqlx::query_scalar::<_, String>(BACKEND).fetch_one(&pool).await?, before);
    Ok(())
}

#[tokio::test]
async fn a_sweep_on_mariadb_returns_its_connection_unchanged() -> Result<()> {
    returns_its_connection_unchanged(&MariaDb::shared().await?.create_database("tenant").await?).await
}

#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn a_sweep_on_mysql_returns_its_connection_unchanged() -> Result<()> {
    let server =
        zklock_testkit::MySql::shared().await?.ok_or_else(|| anyhow::anyhow!("MySQL is not installed"))?;
    returns_its_connection_unchanged(&server.create_database("tenant").await?).await
}

async fn returns_its_connection_unchanged(url: &str) -> Result<()> {
    const SESSION: &str = "SELECT CONCAT_WS(' ', CONNECTION_ID(), @@sql_mode, @@innodb_lock_wait_timeout, \
                           @@sql_safe_updates, @@sql_select_limit, @@completion_type, @@character_set_results)";
    let pool = MySqlPoolOptions::new().max_connections(1).connect(url).await?;
    let locks = Locks::database(pool.clone()).default_timeout(None).await?;
    locks.mutex("/a").transaction(nothing::<MySqlConnection>).await?;
    let prepare = "UPDATE zklock_fence SET updated_at = '2001-01-01'; \
                   SET sql_mode = 'ANSI', sql_safe_updates = 1, sql_select_limit = 7, completion_type = 'CHAIN'";
    raw_sql(prepare).execute(&pool).await?;
    let before: String = sqlx::query_scalar(SESSION).fetch_one(&pool).await?;
    assert_eq!(locks.clean_fence(&pool, DAY).await?, 1);
    assert_eq!(sqlx::query_scalar::<_, String>(SESSION).fetch_one(&pool).await?, before);
    Ok(())
}

/// With this session timeout, no heartbeat is due during the test.
#[tokio::test]
async fn calls_do_not_rewrite_the_session_row() -> Result<()> {
    const VERSION: &str = "SELECT xmin::text FROM zklock_session";
    let pool = PgPool::connect(&Postgres::shared().await?.create_database("tenant").await?).await?;
    let locks = Locks::database(pool.clone()).session_timeout(DAY).default_timeout(None).await?;
    locks.mutex("/first").acquire().await?.release().await?;
    let before: String = sqlx::query_scalar(VERSION).fetch_one(&pool).await?;
    for nth in 0..20 {
        locks.mutex(format!("/uploads/{nth}")).acquire().await?.release().await?;
    }
    assert_eq!(sqlx::query_scalar::<_, String>(VERSION).fetch_one(&pool).await?, before);
    // A call still notices that its session is gone, and gets its lock in a new one.
    raw_sql("DELETE FROM zklock_session").execute(&pool).await?;
    let _guard = locks.mutex("/last").acquire().await?;
    assert_eq!(locks.inspect("/last").await?.len(), 1);
    Ok(())
}

#[zk_lock(path = "/plans/a", locks = locks, once(name = "pay_joined", key = "{key}"), transactional)]
async fn pay_joined(locks: &Locks, #[tx(join)] _tx: &mut PgConnection, key: u32) -> Result<u32, Error> {
    Ok(key)
}

#[zk_lock(path = "/plans/b", locks = locks, once(name = "pay_until_commit", key = "{key}"), until_commit = tx)]
async fn pay_until_commit(locks: &Locks, tx: &mut PgConnection, key: u32) -> Result<u32, Error> {
    let _ = tx;
    Ok(key)
}

#[tokio::test]
async fn no_cached_plan_scans_a_table_that_has_grown() -> Result<()> {
    const SCANS: &str = "SELECT string_agg(relname || seq_scan, ' ' ORDER BY relname) FROM pg_stat_xact_user_tables \
                         WHERE relname IN ('zklock_fence', 'zklock_once')";
    let (pool, locks) = postgres(1).await?;
    let pay_and_repeat = async |tx: &mut PgConnection, key| {
        for _ in 0..2 {
            pay_joined(&locks, &mut *tx, key).await?;
            pay_until_commit(&locks, tx, key).await?;
        }
        anyhow::Ok(())
    };
    let mut tx = pool.begin().await?;
    pay_until_commit(&locks, &mut tx, 0).await?;
    tx.commit().await?;
    for key in 0..10 {
        for (begun_by, key) in BegunBy::ALL.into_iter().zip([key, key + 100]) {
            begun_by.run(&pool, &locks, async |tx| pay_and_repeat(tx, key).await).await?;
        }
        if key == 0 {
            let analyze = "ALTER TABLE zklock_fence SET (autovacuum_enabled = off); \
                           ALTER TABLE zklock_once SET (autovacuum_enabled = off); ANALYZE zklock_fence, zklock_once";
            raw_sql(analyze).execute(&pool).await?;
        }
    }
    add_rows(&pool, 20_000, 100_000).await?;
    let records = "INSERT INTO zklock_once (template, once_key, function_name, path) \
                   SELECT '/a', 'key ' || i, '', '' FROM generate_series(1, 20000) i";
    raw_sql(records).execute(&pool).await?;

    for (begun_by, key) in BegunBy::ALL.into_iter().zip([10, 110]) {
        let body = async |tx: &mut PgConnection| {
            let before: String = sqlx::query_scalar(SCANS).fetch_one(&mut *tx).await?;
            pay_and_repeat(tx, key).await?;
            assert_eq!(sqlx::query_scalar::<_, String>(SCANS).fetch_one(tx).await?, before, "{begun_by:?}");
            Ok(())
        };
        begun_by.run(&pool, &locks, body).await?;
    }
    Ok(())
}
