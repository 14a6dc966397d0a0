//! With `innodb_snapshot_isolation`, MariaDB rolls back a transaction that locks a row which has changed since
//! its snapshot. zklock's own rows must never cause that, and a body's conflict must be reported honestly.
//!
//! Such a transaction has a snapshot, so its inner calls lock only paths that the outer call holds.

use std::ops::Range;

use anyhow::{Context as _, Result};
use zklock::{
    Error, Locks,
    sqlx::{MySql, MySqlConnection, MySqlPool, Transaction, raw_sql},
    zk_lock,
};
use zklock_fixtures::PATIENCE;

use super::{Outcomes, database, eventually, pool_of, sql};

const READ: &str = "SELECT * FROM items";
const SELL: &str = "UPDATE items SET sold = sold + 1";
const LOG: &str = "INSERT INTO log VALUES (1)";

#[derive(Clone)]
struct SnapshotShop {
    url: String,
    pool: MySqlPool,
    locks: Locks,
    outcomes: Outcomes,
}

/// The ways in which an inner call receives its caller's transaction.
#[derive(Clone, Copy, Debug)]
enum Inner {
    Connection,
    Transaction,
    Kept,
}

impl SnapshotShop {
    async fn open(setup: &str) -> Result<Self> {
        let url = database().await?;
        let tables = "CREATE TABLE items (sold int); INSERT INTO items VALUES (0); CREATE TABLE log (n int)";
        // A transaction cannot use a table that is newer than its snapshot.
        sql(&url, &format!("{tables}; {}", zklock::fence_table_sql::<MySql>())).await?;
        let pool = pool_of(5, &url, &format!("SET innodb_snapshot_isolation = ON; {setup}")).await?;
        let outcomes = Outcomes::default();
        let locks =
            Locks::database(pool.clone()).default_timeout(PATIENCE).observer(outcomes.clone()).await?;
        Ok(Self { url, pool, locks, outcomes })
    }

    /// Runs `steps`, and returns the first error after the last step.
    async fn run(&self, steps: &[&'static str], tx: &mut MySqlConnection) -> Result<()> {
        let mut result = Ok(());
        for &step in steps {
            if step == SELL {
                // Another request sells the item first, so the step conflicts if it has a snapshot.
                sql(&self.url, SELL).await?;
            }
            result = result.and(raw_sql(step).execute(&mut *tx).await.map(drop));
        }
        Ok(result?)
    }

    async fn call(&self, inner: Inner, steps: &[&'static str], tx: &mut MySqlConnection) -> Result<()> {
        match inner {
            Inner::Connection => Box::pin(self.with_connection(0..1, steps, tx)).await,
            Inner::Transaction => Box::pin(self.with_transaction(steps, tx)).await,
            Inner::Kept => Box::pin(self.kept(tx, steps)).await,
        }
    }

    #[zk_lock(path = ["/items/{id}" for id in ids], locks = self.locks, transactional)]
    async fn with_connection(
        &self,
        ids: Range<u32>,
        steps: &[&'static str],
        #[tx(join)] tx: &mut MySqlConnection,
    ) -> Result<()> {
        self.run(steps, tx).await
    }

    #[zk_lock(path = "/items/0", locks = self.locks, transactional)]
    async fn with_transaction(
        &self,
        steps: &[&'static str],
        #[tx(join)] tx: &mut Transaction<'_, MySql>,
    ) -> Result<()> {
        self.run(steps, tx).await
    }

    #[zk_lock(path = "/items/0", locks = self.locks, until_commit = tx)]
    async fn kept(&self, tx: &mut MySqlConnection, steps: &[&'static str]) -> Result<()> {
        self.run(steps, tx).await
    }

    #[zk_lock(path = "/items/0", once(name = "once", key = "{key}", keep = "1h"), locks = self.locks, transactional)]
    async fn once(&self, key: u32, #[tx(join)] tx: &mut MySqlConnection) -> Result<()> {
        self.run(&[LOG], tx).await
    }

    /// Runs `body` in the transaction of an outer call that holds the path of the inner calls.
    async fn outer<T>(&self, body: impl AsyncFnOnce(&mut MySqlConnection) -> Result<T>) -> Result<T> {
        Box::pin(self.locks.mutex("/items/0").transaction(body)).await
    }

    /// Runs an outer call that takes its snapshot, runs `before`, and ignores the failure of its inner call.
    /// Returns the errors of the inner and of the outer call.
    async fn ignore_failure(
        &self,
        before: &[&'static str],
        inner: Inner,
        steps: &[&'static str],
    ) -> Result<(anyhow::Error, anyhow::Error)> {
        let mut ignored = None;
        let body = async |tx: &mut MySqlConnection| {
            self.run(&[READ], tx).await?;
            self.run(before, tx).await?;
            ignored = self.call(inner, steps, tx).await.err();
            Ok(())
        };
        let result = self.outer(body).await;

        let ignored = ignored.with_context(|| format!("{steps:?} has not failed: {result:?}"))?;
        Ok((ignored, result.err().with_context(|| format!("the outer call has committed after {steps:?}"))?))
    }

    async fn logged(&self) -> Result<String> {
        sql(&self.url, "SELECT COUNT(*) FROM log").await
    }

    /// Returns the error of `call`, which must not have an unknown outcome. On a slow machine, a rollback can
    /// exceed its time limit, so the call may be repeated.
    async fn known_failure(&self, call: impl AsyncFn() -> Result<()>) -> Result<anyhow::Error> {
        eventually(async || {
            let error = call().await.err().context("the call has committed")?;
            Ok((!self.outcomes.take().contains(&"unknown".to_owned())).then_some(error))
        })
        .await
    }
}

#[tokio::test]
async fn newer_fence_rows_and_records_do_not_end_a_transaction() -> Result<()> {
    const EXPIRE: &str = "UPDATE zklock_once SET expires_at = IF(once_key = '0', '2000-01-01', '2037-01-01')";

    for setup in ["DO 0", "SET autocommit = 0", "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE"] {
        let shop = SnapshotShop::open(setup).await?;
        shop.once(0, &shop.pool).await?;
        shop.once(1, &shop.pool).await?;

        let body = async |tx: &mut MySqlConnection| {
            shop.run(&[READ], tx).await?;
            let other = shop.clone();
            tokio::spawn(async move { other.with_connection(20..32, &[], &other.pool).await }).await??;
            sql(&shop.url, EXPIRE).await?;

            // These calls find an expired record, a valid one and none.
            for key in 0..3 {
                shop.once(key, &mut *tx).await?;
            }
            shop.with_connection(1..20, &[LOG], &mut *tx).await?;

            let late = shop.with_connection(20..40, &[LOG], tx).await.unwrap_err();
            assert!(matches!(late.downcast_ref(), Some(Error::Config { .. })), "{setup}: {late}");
            anyhow::Ok(())
        };
        let paths = (0..20).map(|id| format!("/items/{id}"));
        Box::pin(shop.locks.all(paths).transaction(body)).await.context(setup)?;

        assert_eq!(shop.logged().await?, "5", "{setup}");
    }
    Ok(())
}

#[tokio::test]
async fn g12_a_conflict_that_a_body_passes_on_is_retryable_and_raises_no_alarm() -> Result<()> {
    let shop = &SnapshotShop::open("DO 0").await?;
    let steps = &[LOG, READ, SELL];

    for error in [
        shop.known_failure(async || shop.with_connection(0..1, steps, &shop.pool).await).await?,
        shop.known_failure(async || shop.with_transaction(steps, &shop.pool).await).await?,
    ] {
        assert!(zklock::is_retryable(&*error), "{error}");
    }

    for inner in [Inner::Connection, Inner::Transaction, Inner::Kept] {
        let call = async || shop.outer(async |tx| shop.call(inner, steps, tx).await).await;
        let error = shop.known_failure(call).await?;
        assert!(zklock::is_retryable(&*error) && !error.is::<Error>(), "{inner:?}: {error}");
    }
    assert_eq!(shop.logged().await?, "0");
    Ok(())
}

#[tokio::test]
async fn g12_a_conflict_in_a_nested_call_hides_no_write_that_has_survived() -> Result<()> {
    let shop = &SnapshotShop::open("DO 0").await?;
    let cases: [[&[_]; 3]; 5] = [
        [&[LOG, "COMMIT", "BEGIN"], &[SELL], &[]],
        [
            &["CREATE TEMPORARY TABLE plain (n int) ENGINE = MyISAM", "INSERT INTO plain VALUES (1)"],
            &[SELL],
            &[],
        ],
        [&[], &[LOG, "COMMIT", "BEGIN", READ, SELL], &[]],
        [&[], &[SELL, LOG], &[]],
        [&[], &[SELL], &["ROLLBACK", LOG]],
    ];
    for [before, inside, after] in cases {
        let body = async |tx: &mut MySqlConnection| {
            shop.run(before, tx).await?;
            shop.run(&[READ], tx).await?;
            let result = shop.call(Inner::Connection, inside, tx).await;
            shop.run(after, tx).await.and(result)
        };
        shop.outer(body).await.unwrap_err();
        assert!(shop.outcomes.take().contains(&"unknown".to_owned()), "{before:?}, {inside:?}, {after:?}");
    }
    Ok(())
}

#[tokio::test]
async fn g12_after_a_conflict_the_outer_body_can_neither_write_nor_commit() -> Result<()> {
    for setup in ["DO 0", "SET autocommit = 0"] {
        let shop = SnapshotShop::open(setup).await?;
        for inner in [Inner::Connection, Inner::Transaction] {
            let body = async |tx: &mut MySqlConnection| {
                shop.run(&[LOG, READ], tx).await?;
                let error = shop.call(inner, &[SELL], tx).await.unwrap_err();
                assert!(zklock::is_retryable(&*error), "{setup}, {inner:?}: {error}");

                shop.run(&[LOG, LOG], tx).await.unwrap_err();
                Ok(())
            };
            assert!(shop.outer(body).await.is_err(), "{setup}, {inner:?}");
        }

        shop.with_connection(0..1, &[LOG], &shop.pool).await?;
        assert_eq!(shop.logged().await?, "1", "{setup}");
    }
    Ok(())
}

#[tokio::test]
async fn g12_the_caller_cannot_commit_after_a_body_has_removed_its_savepoint() -> Result<()> {
    for setup in ["DO 0", "SET autocommit = 0"] {
        let shop = SnapshotShop::open(setup).await?;
        for step in ["TRUNCATE items", "ROLLBACK", "ROLLBACK TO SAVEPOINT earlier"] {
            let before = &[LOG, "SAVEPOINT earlier"];
            shop.ignore_failure(before, Inner::Connection, &[step, LOG]).await.context(setup)?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn g12_the_caller_cannot_commit_after_a_conflict_beside_a_committed_write() -> Result<()> {
    let shop = SnapshotShop::open("DO 0").await?;
    for steps in [&[READ, LOG, "COMMIT", "BEGIN", READ, SELL][..], &[READ, SELL, LOG]] {
        let (_, refusal) = shop.ignore_failure(&[], Inner::Connection, steps).await?;
        assert!(!zklock::is_retryable(&*refusal), "{steps:?}: {refusal}");
    }
    Ok(())
}

/// A failed rollback to a savepoint overwrites the connection's last error, so zklock can prove nothing.
#[tokio::test]
async fn g12_a_conflict_in_a_savepoint_keeps_the_error_of_the_body_and_allows_no_commit() -> Result<()> {
    let shop = SnapshotShop::open("DO 0").await?;
    let in_savepoint = &["SAVEPOINT own", READ, SELL, "ROLLBACK TO SAVEPOINT own"][..];
    for (inner, steps) in [(Inner::Connection, in_savepoint), (Inner::Transaction, &[SELL, LOG])] {
        let (error, _) = shop.ignore_failure(&[], inner, steps).await?;
        assert!(error.is::<zklock::sqlx::Error>(), "{inner:?}: {error}");
        assert!(shop.outcomes.take().contains(&"unknown".to_owned()), "{inner:?}");
    }
    Ok(())
}
