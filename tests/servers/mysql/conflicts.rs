//! With `innodb_snapshot_isolation`, MariaDB rolls back a transaction that locks a row which has changed since
//! its snapshot. zklock's own rows must never cause that, and a body's conflict must be reported honestly.

use std::{ops::Range, time::Duration};

use anyhow::{Context as _, Result};
use zklock::{
    Error, Locks, Source,
    sqlx::{Connection as _, MySql, MySqlConnection, MySqlPool, Transaction, raw_sql},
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
            Inner::Connection => Box::pin(self.with_connection(tx, 0..1, steps)).await,
            Inner::Transaction => Box::pin(self.with_transaction(tx, steps)).await,
            Inner::Kept => Box::pin(self.kept(tx, steps)).await,
        }
    }

    #[zk_lock(path = ["/items/{id}" for id in ids], locks = self.locks, transactional(pool = source))]
    async fn with_connection(
        &self,
        source: impl Source<'_, MySql>,
        ids: Range<u32>,
        steps: &[&'static str],
        #[tx] tx: &mut MySqlConnection,
    ) -> Result<()> {
        self.run(steps, tx).await
    }

    #[zk_lock(path = "/items/0", locks = self.locks, transactional(pool = source))]
    async fn with_transaction(
        &self,
        source: impl Source<'_, MySql>,
        steps: &[&'static str],
        #[tx] tx: &mut Transaction<'_, MySql>,
    ) -> Result<()> {
        self.run(steps, tx).await
    }

    #[zk_lock(path = "/items/0", locks = self.locks, until_commit = tx)]
    async fn kept(&self, tx: &mut MySqlConnection, steps: &[&'static str]) -> Result<()> {
        self.run(steps, tx).await
    }

    #[zk_lock(path = "/items/0", locks = self.locks, transactional(pool = source), once(name = "once", key = "{key}", keep = "1h", skip(source)))]
    async fn once(
        &self,
        source: impl Source<'_, MySql>,
        key: u32,
        #[tx] tx: &mut MySqlConnection,
    ) -> Result<()> {
        self.run(&[LOG], tx).await
    }

    #[zk_lock(path = "/items/0", locks = self.locks, until_commit = tx, once(name = "sell_until_commit", skip(tx)))]
    async fn sell_until_commit(&self, tx: &mut MySqlConnection) -> Result<()> {
        self.run(&[READ, SELL], tx).await
    }

    /// Takes the snapshot of `tx`, and then lets another holder of the paths `ids` commit.
    async fn fall_behind(&self, ids: Range<u32>, tx: &mut MySqlConnection) -> Result<()> {
        self.run(&[READ], tx).await?;
        let shop = self.clone();
        tokio::spawn(async move { shop.with_connection(&shop.pool, ids, &[]).await }).await?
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
    for setup in ["DO 0", "SET autocommit = 0", "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE"] {
        let shop = SnapshotShop::open(setup).await?;
        shop.once(&shop.pool, 0).await?;
        shop.once(&shop.pool, 1).await?;
        let mut tx = shop.pool.begin().await?;
        shop.fall_behind(20..32, &mut tx).await?;
        sql(&shop.url, "UPDATE zklock_once SET expires_at = IF(once_key = '0', '2000-01-01', '2037-01-01')")
            .await?;
        // These calls find an expired record, a valid one and none.
        for key in 0..3 {
            shop.once(&mut *tx, key).await.context(setup)?;
        }
        shop.with_connection(&mut *tx, 1..20, &[LOG]).await.context(setup)?;
        // Only SERIALIZABLE has no snapshot that these rows could outdate.
        let outdated = shop.with_connection(&mut *tx, 20..40, &[]).await;
        assert_eq!(outdated.is_ok(), setup.ends_with("SERIALIZABLE"), "{setup}: {outdated:?}");
        tx.commit().await?;
        assert_eq!(shop.logged().await?, "5", "{setup}");
    }
    Ok(())
}

#[tokio::test]
async fn a_sweep_does_not_end_a_transaction_that_inserts_its_own_fence_row() -> Result<()> {
    let shop = SnapshotShop::open("DO 0").await?;
    shop.with_connection(&shop.pool, 0..1, &[]).await?;
    let without_pool =
        SnapshotShop { locks: Locks::builder(&shop.url).default_timeout(PATIENCE).await?, ..shop.clone() };
    let mut tx = shop.pool.begin().await?;
    shop.run(&[READ], &mut tx).await?;
    assert_eq!(shop.locks.clean_fence(&shop.pool, Duration::ZERO).await?, 1);
    without_pool.with_connection(&mut *tx, 0..2, &[LOG]).await?;
    tx.commit().await?;
    assert_eq!(shop.logged().await?, "1");
    Ok(())
}

#[tokio::test]
async fn g02_an_outdated_snapshot_is_refused_although_the_written_row_is_new() -> Result<()> {
    let shop = SnapshotShop::open("DO 0").await?;
    shop.with_connection(&shop.pool, 0..1, &[]).await?;
    for ids in [5..6, 0..12] {
        let mut tx = shop.pool.begin().await?;
        shop.fall_behind(5..6, &mut tx).await?;
        let error = shop.with_connection(&mut *tx, ids, &[READ, LOG]).await.unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(Error::Database { .. })), "{error}");
        tx.commit().await?;
    }
    assert_eq!(shop.logged().await?, "0");
    Ok(())
}

#[tokio::test]
async fn g12_a_conflict_that_a_body_passes_on_is_retryable_and_raises_no_alarm() -> Result<()> {
    let (shop, steps) = (&SnapshotShop::open("DO 0").await?, &[LOG, READ, SELL]);
    sql(&shop.url, zklock::once_table_sql::<MySql>()).await?;
    for error in [
        shop.known_failure(async || shop.with_connection(&shop.pool, 0..1, steps).await).await?,
        shop.known_failure(async || shop.with_transaction(&shop.pool, steps).await).await?,
        shop.known_failure(async || shop.sell_until_commit(&mut *shop.pool.begin().await?).await).await?,
    ] {
        assert!(zklock::is_retryable(&*error), "{error}");
    }
    for inner in [Inner::Connection, Inner::Transaction, Inner::Kept] {
        for is_stale in [false, true] {
            let body = async |tx: &mut MySqlConnection| {
                shop.fall_behind(if is_stale { 0..1 } else { 1..2 }, tx).await?;
                shop.call(inner, steps, tx).await
            };
            let call = async || Box::pin(shop.locks.mutex("/orders/1").transaction(body)).await;
            let error = shop.known_failure(call).await?;
            assert!(zklock::is_retryable(&*error), "{inner:?}: {error}");
            assert_eq!(error.is::<Error>(), is_stale, "{inner:?}: {error}");
        }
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
            shop.fall_behind(1..2, tx).await?;
            let result = shop.call(Inner::Connection, inside, tx).await;
            shop.run(after, tx).await.and(result)
        };
        Box::pin(shop.locks.mutex("/orders/1").transaction(body)).await.unwrap_err();
        assert!(shop.outcomes.take().contains(&"unknown".to_owned()), "{before:?}, {inside:?}, {after:?}");
    }
    Ok(())
}

#[tokio::test]
async fn after_a_conflict_the_next_statement_fails_and_the_caller_cannot_write() -> Result<()> {
    for setup in ["DO 0", "SET autocommit = 0"] {
        let shop = SnapshotShop::open(setup).await?;
        let mut connection = shop.pool.acquire().await?;
        for (inner, goes_on) in
            [(Inner::Connection, false), (Inner::Transaction, false), (Inner::Connection, true)]
        {
            let mut tx = connection.begin().await?;
            shop.fall_behind(1..2, &mut tx).await?;
            let error = shop.call(inner, &[SELL], &mut tx).await.unwrap_err();
            assert!(zklock::is_retryable(&*error), "{error}");
            if goes_on {
                shop.run(&[LOG, LOG], &mut tx).await.unwrap_err();
            }
            assert_eq!(
                tx.rollback().await.map_err(|error| zklock::is_retryable(&error)),
                if goes_on { Ok(()) } else { Err(true) }
            );
        }
        shop.run(&[LOG, "COMMIT"], &mut connection).await?;
        assert_eq!(shop.logged().await?, "1", "{setup}");
    }
    Ok(())
}

#[tokio::test]
async fn g12_the_caller_cannot_commit_after_a_body_has_removed_its_savepoint() -> Result<()> {
    for setup in ["DO 0", "SET autocommit = 0"] {
        let shop = SnapshotShop::open(setup).await?;
        for step in ["TRUNCATE items", "ROLLBACK", "ROLLBACK TO SAVEPOINT earlier"] {
            let mut tx = shop.pool.begin().await?;
            shop.run(&[LOG, "SAVEPOINT earlier"], &mut tx).await?;
            shop.call(Inner::Connection, &[step, LOG], &mut tx).await.unwrap_err();
            assert!(tx.commit().await.is_err(), "{setup}; {step}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn g12_the_caller_cannot_commit_after_a_conflict_beside_a_committed_write() -> Result<()> {
    let shop = SnapshotShop::open("DO 0").await?;
    for steps in [&[READ, LOG, "COMMIT", "BEGIN", READ, SELL][..], &[READ, SELL, LOG]] {
        let mut tx = shop.pool.begin().await?;
        shop.fall_behind(1..2, &mut tx).await?;
        assert!(shop.call(Inner::Connection, steps, &mut tx).await.is_err(), "{steps:?}");
        let refusal = tx.commit().await.unwrap_err();
        assert!(!zklock::is_retryable(&refusal), "{steps:?}: {refusal}");
    }
    Ok(())
}

/// A failed rollback to a savepoint overwrites the connection's last error, so zklock can prove nothing.
#[tokio::test]
async fn g12_a_conflict_in_a_savepoint_keeps_the_error_of_the_body_and_allows_no_commit() -> Result<()> {
    let shop = SnapshotShop::open("DO 0").await?;
    let in_savepoint = &["SAVEPOINT own", READ, SELL, "ROLLBACK TO SAVEPOINT own"][..];
    for (inner, steps) in [(Inner::Connection, in_savepoint), (Inner::Transaction, &[SELL, LOG])] {
        let mut tx = shop.pool.begin().await?;
        shop.fall_behind(1..2, &mut tx).await?;
        let error = shop.call(inner, steps, &mut tx).await.unwrap_err();
        assert!(error.is::<zklock::sqlx::Error>(), "{inner:?}: {error}");
        assert!(shop.outcomes.take().contains(&"unknown".to_owned()), "{inner:?}");
        assert!(tx.commit().await.is_err(), "{inner:?}");
    }
    Ok(())
}
