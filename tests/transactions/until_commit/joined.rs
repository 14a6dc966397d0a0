//! `until_commit` in the transactions that zklock begins, on each database.

use anyhow::{Result, ensure};
use sqlx::{MySql, Pool, Postgres, Sqlite};
use zklock::{Locks, SqlTransaction, zk_lock};
use zklock_testkit::MariaDb;

use crate::world::builder;

#[zk_lock(path = "/a", locks = locks, until_commit = tx, once(name = "add", key = "{key}", skip(fails)))]
async fn add(locks: &Locks, tx: &mut impl SqlTransaction, key: &str, fails: bool) -> Result<String> {
    tx.query_text("UPDATE counter SET n = n + 1", &[]).await?;
    ensure!(!fails, "the body failed");
    Ok(format!("paid {key}"))
}

async fn add_twice(locks: &Locks, tx: &mut impl SqlTransaction, key: &str) {
    assert_eq!(add(locks, tx, key, true).await.unwrap_err().to_string(), "the body failed");
    for _ in 0..2 {
        assert_eq!(add(locks, tx, key, false).await.unwrap(), format!("paid {key}"));
    }
}

macro_rules! database {
    ($module:ident, $database:ty, $is_postgres:expr, $url:expr) => {
        mod $module {
            use super::*;

            const IS_POSTGRES: bool = $is_postgres;

            async fn start() -> (Locks, Pool<$database>) {
                let pool = Pool::<$database>::connect(&$url).await.unwrap();
                let counter = "CREATE TABLE counter (n bigint); INSERT INTO counter VALUES (0)";
                for sql in [counter, zklock::once_table_sql::<$database>()] {
                    sqlx::raw_sql(sql).execute(&pool).await.unwrap();
                }
                (builder("memory:").pool(pool.clone()).connect().await.unwrap(), pool)
            }

            #[zk_lock(path = "/outer", locks = locks, transactional(isolation = "read committed"))]
            async fn outer(locks: &Locks, #[tx] tx: &mut sqlx::Transaction<'_, $database>) -> Result<()> {
                locks.all(["/b", "/outer"]).until_commit(tx).await?;
                assert!(tokio::spawn(locks.mutex("/b").try_acquire()).await??.is_none());

                if IS_POSTGRES {
                    add_twice(locks, tx, "it's ü").await;
                    assert!(tokio::spawn(locks.mutex("/a").try_acquire()).await??.is_none());
                } else {
                    let error = add(locks, tx, "key", false).await.unwrap_err().to_string();
                    assert!(error.contains("only on PostgreSQL") && error.contains("#[tx(join)]"), "{error}");
                }
                Ok(())
            }

            #[tokio::test]
            async fn g04_the_transaction_keeps_the_lock_and_takes_a_key_only_on_postgres() {
                let (locks, pool) = start().await;
                outer(&locks).await.unwrap();
                assert!(locks.snapshot().held.is_empty());

                let count: i64 = sqlx::query_scalar("SELECT n FROM counter").fetch_one(&pool).await.unwrap();
                assert_eq!(count, i64::from(IS_POSTGRES));
            }

            #[tokio::test]
            async fn a_connection_without_a_transaction_is_refused() {
                let (locks, pool) = start().await;
                let mut connection = pool.acquire().await.unwrap();
                let error = locks.mutex("/a").until_commit(&mut *connection).await.unwrap_err();
                assert_eq!(error.kind(), "config", "{error}");
            }
        }
    };
}

database!(
    postgres,
    Postgres,
    true,
    zklock_testkit::Postgres::shared().await.unwrap().create_database("joined").await.unwrap()
);
database!(mariadb, MySql, false, MariaDb::shared().await.unwrap().create_database("joined").await.unwrap());
database!(sqlite, Sqlite, false, String::from("sqlite::memory:"));
