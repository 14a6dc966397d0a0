//! zklock's writes work under the body's role, and a write that has no effect is noticed.

use std::time::Duration;

use anyhow::Result;
use zklock::{
    Error, Locks,
    sqlx::{self, PgConnection, PgPool, SqliteConnection, SqlitePool},
    zk_lock,
};
use zklock_fixtures::{PATIENCE, log};
use zklock_testkit::{Postgres, wait_until};

use super::{connect, database, error_of, in_memory, touch};

/// Every server has the role `pg_monitor`, which has no rights on the login's tables.
const SWITCH: &str = "SET LOCAL ROLE pg_monitor";

#[zk_lock(
    path = "/vouchers/{key}",
    once(name = "redeem", key = "{key}", skip(body)),
    locks = locks,
    transactional
)]
async fn redeem(
    locks: &Locks,
    key: u32,
    body: &'static str,
    #[tx] tx: &mut PgConnection,
) -> Result<Option<u32>> {
    sqlx::raw_sql(body).execute(tx).await?;
    Ok(Some(key))
}

#[zk_lock(
    path = "/joined/{key}",
    once(name = "redeem_in", key = "{key}", skip(body)),
    locks = locks,
    transactional
)]
async fn redeem_in(
    locks: &Locks,
    key: u32,
    body: &'static str,
    #[tx(join)] tx: &mut PgConnection,
) -> Result<Option<u32>> {
    sqlx::raw_sql(body).execute(tx).await?;
    Ok(Some(key))
}

/// Returns a pool whose tables exist, and its locks.
async fn shop() -> Result<(PgPool, Locks)> {
    let (_, url) = database(Postgres::shared().await?, "GRANT pg_monitor TO APP").await?;
    let pool = PgPool::connect(&url).await?;
    let locks = connect(&pool).await?;
    redeem(&locks, 0, "SELECT").await?;
    Ok((pool, locks))
}

#[tokio::test]
async fn g14_the_result_is_stored_whatever_role_the_body_selects() -> Result<()> {
    let (pool, locks) = shop().await?;
    let hidden = "GRANT ALL ON zklock_once TO pg_monitor; ALTER TABLE zklock_once ENABLE ROW LEVEL SECURITY";
    for (key, setup) in [(1, hidden), (2, "REVOKE ALL ON zklock_once FROM pg_monitor")] {
        sqlx::raw_sql(setup).execute(&pool).await?;
        for is_first in [true, false] {
            assert_eq!(redeem(&locks, key, SWITCH).await?, Some(key));
            let mut outer = pool.begin().await?;
            assert_eq!(redeem_in(&locks, key, SWITCH, &mut outer).await?, Some(key));
            let role: String = sqlx::query_scalar("SHOW role").fetch_one(&mut *outer).await?;
            assert_eq!(role == "pg_monitor", is_first, "the body's role stays selected");
            outer.commit().await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_joined_call_under_a_role_without_rights_is_not_retryable() -> Result<()> {
    let (pool, locks) = shop().await?;
    let hidden =
        "GRANT ALL ON zklock_fence TO pg_monitor; ALTER TABLE zklock_fence ENABLE ROW LEVEL SECURITY";
    for setup in ["SELECT", hidden] {
        sqlx::raw_sql(setup).execute(&pool).await?;
        let body = async |outer: &mut PgConnection| {
            sqlx::raw_sql(SWITCH).execute(&mut *outer).await?;
            Box::pin(redeem_in(&locks, 1, "SELECT", outer)).await
        };

        let error = error_of(Box::pin(locks.transaction(body)).await);
        assert!(!error.is_retryable() && error.to_string().contains("zklock_"), "{error}");
        assert!(error.to_string().contains("SET ROLE"), "{error}");

        let error = error_of(body(&mut *pool.begin().await?).await);
        assert!(matches!(error, Error::Config { .. }) && error.to_string().contains("role"), "{error}");
    }
    Ok(())
}

#[tokio::test]
async fn g14_a_result_that_cannot_be_stored_fails_for_good() -> Result<()> {
    let (pool, locks) = shop().await?;
    let (delete, read_only) = ("DELETE FROM zklock_once", "SET TRANSACTION READ ONLY");
    assert!(matches!(error_of(redeem(&locks, 1, delete).await), Error::Config { .. }));
    for body in [delete, read_only] {
        let error = error_of(redeem_in(&locks, 1, body, &mut *pool.begin().await?).await);
        assert!(!error.is_retryable(), "{error}");
    }
    Ok(())
}

#[zk_lock(path = "/until", once(name = "redeem_until_commit", skip(body)), locks = locks, until_commit = tx)]
async fn redeem_until_commit(locks: &Locks, body: &'static str, tx: &mut PgConnection) -> Result<()> {
    sqlx::raw_sql(body).execute(&mut *tx).await?;
    Ok(())
}

#[tokio::test]
async fn g14_a_result_that_until_commit_cannot_store_fails_for_good() -> Result<()> {
    let (pool, locks) = shop().await?;
    redeem_until_commit(&locks, SWITCH, &mut *pool.begin().await?).await?;
    for body in ["DELETE FROM zklock_once", "SET TRANSACTION READ ONLY"] {
        let error = error_of(redeem_until_commit(&locks, body, &mut *pool.begin().await?).await);
        assert!(matches!(error, Error::NotCommitted { .. }) && !error.is_retryable(), "{error}");
    }
    Ok(())
}

#[zk_lock(path = "/keyed", once(name = "redeem_key", key = "{key}"), locks = locks, until_commit = tx)]
async fn redeem_key(locks: &Locks, key: &str, tx: &mut PgConnection) -> Result<()> {
    Ok(sqlx::raw_sql("SELECT").execute(&mut *tx).await.map(drop)?)
}

#[tokio::test]
async fn g14_until_commit_does_not_replace_a_dropped_table_of_records() -> Result<()> {
    let (pool, locks) = shop().await?;
    redeem_key(&locks, "a", &mut *pool.begin().await?).await?;
    sqlx::raw_sql("DROP TABLE zklock_once").execute(&pool).await?;
    assert_vanished(&error_of(redeem_key(&locks, "a", &mut *pool.begin().await?).await));

    sqlx::raw_sql(zklock::once_table_sql::<sqlx::Postgres>()).execute(&pool).await?;
    redeem_key(&locks, "a", &mut *pool.begin().await?).await?;
    Ok(())
}

#[tokio::test]
async fn until_commit_creates_a_table_of_records_again_after_its_creation_was_rolled_back() -> Result<()> {
    let (pool, _) = shop().await?;
    sqlx::raw_sql("DROP TABLE zklock_once").execute(&pool).await?;
    let locks = connect(&pool).await?;

    let mut tx = pool.begin().await?;
    sqlx::raw_sql(zklock::once_table_sql::<sqlx::Postgres>()).execute(&mut *tx).await?;
    redeem_key(&locks, "a", &mut tx).await?;
    tx.rollback().await?;
    redeem_key(&locks, "a", &mut *pool.begin().await?).await?;
    Ok(())
}

#[track_caller]
fn assert_vanished(error: &Error) {
    assert!(matches!(error, Error::Config { .. }) && error.to_string().contains("has vanished"), "{error}");
}

#[tokio::test]
async fn g14_until_commit_fails_for_good_on_a_record_that_it_may_not_read() -> Result<()> {
    let (url, login) = database(Postgres::shared().await?, "").await?;
    let pool = PgPool::connect(&login).await?;
    let locks = connect(&pool).await?;
    let mut tx = pool.begin().await?;
    redeem_key(&locks, "a", &mut tx).await?;
    tx.commit().await?;
    let hide = "ALTER TABLE zklock_once ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; \
                CREATE POLICY own ON zklock_once USING (created_at = now())";
    Postgres::shared().await?.sql(&url, hide).await?;
    let error = error_of(redeem_key(&locks, "a", &mut *pool.begin().await?).await);
    assert!(!error.is_retryable() && error.to_string().contains("cannot be read"), "{error}");
    Ok(())
}

#[tokio::test]
async fn until_commit_blames_the_request_for_a_character_that_the_encoding_lacks() -> Result<()> {
    let server = Postgres::shared().await?;
    let url = server.create_database("encoding").await?;
    let name = url.rsplit('/').next().unwrap();
    let create = format!("CREATE DATABASE {name}_l TEMPLATE template0 ENCODING 'LATIN1' LOCALE 'C'");
    server.sql(&url, &create).await?;
    let pool = PgPool::connect(&format!("{url}_l")).await?;
    let locks = connect(&pool).await?;
    redeem_key(&locks, "é", &mut *pool.begin().await?).await?;
    let error = error_of(redeem_key(&locks, "€", &mut *pool.begin().await?).await);
    assert_eq!((error.http_status(), error.is_retryable()), (400, false), "{error}");
    Ok(())
}

#[tokio::test]
async fn g14_a_body_may_make_its_own_transaction_read_only() -> Result<()> {
    let (_, locks) = shop().await?;
    for _ in 0..2 {
        assert_eq!(redeem(&locks, 1, "SET TRANSACTION READ ONLY").await?, Some(1));
    }
    Ok(())
}

#[tokio::test]
async fn g14_a_body_that_commits_despite_the_guard_is_not_replayed() -> Result<()> {
    let (_, locks) = shop().await?;
    for body in ["CLOSE ALL; COMMIT", "SELECT"] {
        assert!(matches!(error_of(redeem(&locks, 1, body).await), Error::TransactionEnded { .. }));
    }
    Ok(())
}

#[zk_lock(path = "/vouchers", once(name = "redeem_on_sqlite", skip(body)), locks = locks, transactional)]
async fn redeem_on_sqlite(locks: &Locks, body: &'static str, #[tx] tx: &mut SqliteConnection) -> Result<u32> {
    sqlx::raw_sql(body).execute(tx).await?;
    Ok(1)
}

#[tokio::test]
async fn g14_a_result_that_sqlite_cannot_store_fails_for_good() -> Result<()> {
    for (body, kind) in [
        ("DELETE FROM zklock_once", "config"),
        ("PRAGMA query_only = ON", "not committed"),
        ("ROLLBACK", "transaction ended"),
    ] {
        let locks = in_memory(&SqlitePool::connect("sqlite::memory:").await?).await?;
        let error = error_of(redeem_on_sqlite(&locks, body).await);
        assert!(!error.is_retryable() && error.kind() == kind, "{error}");
    }
    Ok(())
}

#[tokio::test]
async fn g02_a_policy_that_hides_fence_rows_from_updates_is_noticed() -> Result<()> {
    let (pool, locks) = shop().await?;
    let policies = "ALTER TABLE zklock_fence ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; \
                    CREATE POLICY every ON zklock_fence USING (true); \
                    CREATE POLICY few ON zklock_fence AS RESTRICTIVE FOR UPDATE USING (path LIKE '/vouchers/%')";
    touch(&locks, 1, PATIENCE).await?;
    sqlx::raw_sql(policies).execute(&pool).await?;
    assert_eq!(locks.clean_fence(&pool, Duration::ZERO).await?, 0, "the floor row cannot rise");
    let error = error_of(touch(&locks, 1, PATIENCE).await);
    assert!(!error.is_retryable() && error.to_string().contains("row security"), "{error}");
    Ok(())
}

#[tokio::test]
async fn g14_a_dropped_table_of_records_is_not_replaced() -> Result<()> {
    let (pool, locks) = shop().await?;
    sqlx::raw_sql("DROP TABLE zklock_once").execute(&pool).await?;
    for _ in 0..2 {
        assert_vanished(&error_of(redeem(&locks, 0, "SELECT").await));
    }

    sqlx::raw_sql(zklock::once_table_sql::<sqlx::Postgres>()).execute(&pool).await?;
    redeem(&locks, 0, "SELECT").await?;
    Ok(())
}

#[tokio::test]
async fn a_joined_call_reports_a_missing_table_of_records() -> Result<()> {
    log::start();
    let (pool, locks) = shop().await?;
    let warnings = || log::lines_with(&["`zklock_once` was missing", "/joined/404"]).len();
    redeem_in(&locks, 404, "SELECT", &mut *pool.begin().await?).await?;
    assert_eq!(warnings(), 0);
    sqlx::raw_sql("DROP TABLE zklock_once").execute(&pool).await?;
    assert_vanished(&error_of(redeem_in(&locks, 404, "SELECT", &mut *pool.begin().await?).await));

    // A new instance cannot know whether the table is new.
    redeem_in(&connect(&pool).await?, 404, "SELECT", &mut *pool.begin().await?).await?;
    assert_eq!(warnings(), 1);
    Ok(())
}

#[tokio::test]
async fn g04_a_joined_call_keeps_the_later_time_of_the_previous_holder() -> Result<()> {
    let (pool, locks) = shop().await?;
    let mut older = pool.begin().await?;
    let mut newer = pool.begin().await?;
    redeem_in(&locks, 1, "SELECT", &mut newer).await?;
    sqlx::raw_sql("DELETE FROM zklock_once").execute(&mut *newer).await?;
    newer.commit().await?;
    redeem_in(&locks, 1, "SELECT", &mut older).await?;
    let is_later = "SELECT updated_at > now() FROM zklock_fence WHERE path = '/joined/1'";
    assert!(sqlx::query_scalar::<_, bool>(is_later).fetch_one(&mut *older).await?);
    Ok(())
}

#[tokio::test]
async fn a_transaction_can_begin_again_with_privileges_on_columns() -> Result<()> {
    let (pool, locks) = shop().await?;
    let columns = "REVOKE ALL ON zklock_server FROM CURRENT_USER; \
                   GRANT ALL (only_row, ensemble, run) ON zklock_server TO CURRENT_USER";
    sqlx::raw_sql(columns).execute(&pool).await?;
    touch(&locks, 1, PATIENCE).await?;
    let has_transaction_lock = async || {
        // A fence row from the future makes the transaction begin again.
        sqlx::raw_sql("UPDATE zklock_fence SET updated_at = now() + '1 day'").execute(&pool).await.unwrap();
        touch(&locks, 1, PATIENCE).await.unwrap()
    };
    Ok(wait_until(PATIENCE, "a transaction lock", has_transaction_lock).await?)
}
