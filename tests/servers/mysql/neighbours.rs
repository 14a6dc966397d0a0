//! `InnoDB` can lock the gap around a missing row. These tests check that locks on different paths,
//! and calls with different `once` keys, still never wait for each other or fail each other.

use anyhow::Result;
use zklock_testkit::MySql;

#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> Result<()> {
    Ok(MySql::repeat("neighbours::mariadb::", &["only_on_mariadb"]).await?)
}

mod mariadb {
    use std::{
        ops::Range,
        sync::atomic::{AtomicU32, Ordering},
        time::Duration,
    };

    use anyhow::{Context as _, Result, ensure};
    use futures_util::future::try_join_all;
    use tokio::{sync::Barrier, time::timeout};
    use zklock::{
        Error, Locks, Source,
        sqlx::{AssertSqlSafe, MySql, MySqlConnection, MySqlPool, Row as _, Transaction, query, raw_sql},
        zk_lock,
    };
    use zklock_fixtures::PATIENCE;
    use zklock_testkit::{Proxy, Request};

    use crate::mysql::{database, eventually, pool_of, pool_with, sql};

    #[zk_lock(path = ["/orders/{id}" for id in ids], locks = locks, transactional(pool = source))]
    async fn place(
        locks: &Locks,
        source: impl Source<'_, MySql>,
        ids: Range<u32>,
        #[tx] _tx: &mut MySqlConnection,
    ) -> Result<()> {
        Ok(())
    }

    #[zk_lock(path = "/orders/{id}", locks = locks, transactional(pool = source), once(name = "place_once", key = "{id}", skip(locks, source)))]
    async fn place_once(
        locks: &Locks,
        source: impl Source<'_, MySql>,
        id: u32,
        #[tx] _tx: &mut MySqlConnection,
    ) -> Result<u32> {
        Ok(id)
    }

    #[zk_lock(path = "/orders/{id}", locks = locks, until_commit = tx, once(name = "debit_once", key = "{id}", skip(locks, tx)))]
    async fn debit_once(locks: &Locks, tx: &mut MySqlConnection, id: u32) -> Result<u32> {
        Ok(id)
    }

    /// A function that receives the connection of an enclosing call, without joining its transaction.
    #[zk_lock(path = "/orders/{id}", locks = locks, until_commit = tx)]
    async fn nested(locks: &Locks, id: u32, tx: &mut MySqlConnection) -> Result<()> {
        raw_sql("DO 0").execute(tx).await?;
        Ok(())
    }

    #[derive(Clone, Copy, Debug)]
    enum Spelling {
        Own(u32),
        OwnOnce,
        Joined(u32),
        JoinedOnce,
        UntilCommit(u32),
        UntilCommitOnce,
    }

    /// The numbers are the lengths of the lists. A list of 12 paths is handled in bulk.
    const SPELLINGS: [Spelling; 11] = [
        Spelling::Own(1),
        Spelling::Own(12),
        Spelling::OwnOnce,
        Spelling::Joined(1),
        Spelling::Joined(3),
        Spelling::Joined(12),
        Spelling::JoinedOnce,
        Spelling::UntilCommit(1),
        Spelling::UntilCommit(3),
        Spelling::UntilCommit(12),
        Spelling::UntilCommitOnce,
    ];

    struct Neighbourhood {
        url: String,
        pool: MySqlPool,
        locks: Locks,
        next_id: AtomicU32,
    }

    impl Neighbourhood {
        /// Opens a service whose connections run `setup`, and whose `Locks` knows the pool if `has_pool`.
        async fn open(setup: &'static str, has_pool: bool) -> Result<Self> {
            let url = database().await?;
            let pool = pool_of(16, &url, setup).await?;
            let builder = Locks::builder(&url).default_timeout(PATIENCE).default_wait(PATIENCE);
            let locks = if has_pool { builder.pool(pool.clone()).await? } else { builder.await? };
            // This creates zklock's tables.
            place_once(&locks, &pool, 1000).await?;
            Ok(Self { url, pool, locks, next_id: AtomicU32::new(1001) })
        }

        /// Returns ids that ascend, as order numbers do, so that their rows belong in the same gap.
        fn new_ids(&self, count: u32) -> Range<u32> {
            let first = self.next_id.fetch_add(count, Ordering::Relaxed);
            first..first + count
        }

        /// Locks new paths, and returns the application's transaction while it is still open.
        async fn lock_new(&self, spelling: Spelling) -> Result<Transaction<'static, MySql>> {
            let (locks, mut tx) = (&self.locks, self.pool.begin().await?);
            let new_id = || self.new_ids(1).start;
            let call = async {
                match spelling {
                    Spelling::Own(count) => place(locks, &self.pool, self.new_ids(count)).await,
                    Spelling::OwnOnce => place_once(locks, &self.pool, new_id()).await.map(drop),
                    Spelling::Joined(count) => place(locks, &mut *tx, self.new_ids(count)).await,
                    Spelling::JoinedOnce => place_once(locks, &mut *tx, new_id()).await.map(drop),
                    Spelling::UntilCommit(count) => {
                        let paths: Vec<_> = self.new_ids(count).map(|id| format!("/orders/{id}")).collect();
                        locks.all(paths).until_commit(&mut tx).await?;
                        Ok(())
                    }
                    Spelling::UntilCommitOnce => debit_once(locks, &mut tx, new_id()).await.map(drop),
                }
            };
            let locked = timeout(PATIENCE / 2, Box::pin(call)).await;
            locked.with_context(|| format!("{spelling:?} has waited for another path"))??;
            Ok(tx)
        }

        /// Checks that every spelling gets new paths while all earlier transactions are still open.
        async fn check_that_new_paths_are_free(&self) -> Result<()> {
            let mut open = Vec::new();
            for spelling in SPELLINGS.into_iter().chain([Spelling::OwnOnce]) {
                open.push(self.lock_new(spelling).await?);
            }
            try_join_all(open.into_iter().map(Transaction::commit)).await?;
            Ok(())
        }
    }

    #[tokio::test]
    async fn open_transactions_block_no_other_path() -> Result<()> {
        for setup in ["DO 0", "SET autocommit = 0", "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE"] {
            Neighbourhood::open(setup, true).await?.check_that_new_paths_are_free().await.context(setup)?;
        }
        Ok(())
    }

    #[tokio::test]
    async fn without_a_pool_no_other_path_is_blocked_only_on_mariadb() -> Result<()> {
        for setup in ["DO 0", "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE"] {
            Neighbourhood::open(setup, false).await?.check_that_new_paths_are_free().await.context(setup)?;
        }
        Ok(())
    }

    /// With this setting, locking a row that is newer than the snapshot ends the transaction.
    #[tokio::test]
    async fn snapshot_isolation_allows_new_paths_only_on_mariadb() -> Result<()> {
        let neighbourhood =
            Neighbourhood::open("/*M!101108 SET innodb_snapshot_isolation = ON */", true).await?;
        neighbourhood.check_that_new_paths_are_free().await?;
        let mut tx = neighbourhood.pool.begin().await?;
        query("SELECT 1 FROM zklock_once").execute(&mut *tx).await?;
        place(&neighbourhood.locks, &mut *tx, neighbourhood.new_ids(1)).await?;
        assert!(neighbourhood.locks.clean_fence(&neighbourhood.pool, Duration::ZERO).await? > 0);
        Ok(tx.commit().await?)
    }

    #[tokio::test]
    async fn concurrent_calls_on_new_paths_do_not_fail_each_other() -> Result<()> {
        let neighbourhood = &Neighbourhood::open("DO 0", true).await?;
        for spelling in SPELLINGS {
            let requests = (0..4).map(async |_| {
                for _ in 0..3 {
                    neighbourhood.lock_new(spelling).await?.commit().await?;
                }
                anyhow::Ok(())
            });
            try_join_all(requests).await?;
        }
        Ok(())
    }

    #[tokio::test]
    async fn a_nested_call_blocks_no_other_path() -> Result<()> {
        let neighbourhood = Neighbourhood::open("DO 0", true).await?;
        let (has_locked, has_checked) = (Barrier::new(2), Barrier::new(2));
        let outer = neighbourhood.locks.mutex("/carts/1").transaction(async |tx: &mut MySqlConnection| {
            nested(&neighbourhood.locks, neighbourhood.new_ids(1).start, tx).await?;
            place(&neighbourhood.locks, &mut *tx, neighbourhood.new_ids(1)).await?;
            has_locked.wait().await;
            has_checked.wait().await;
            anyhow::Ok(())
        });
        let check = async {
            has_locked.wait().await;
            neighbourhood.check_that_new_paths_are_free().await?;
            has_checked.wait().await;
            Ok(())
        };
        tokio::try_join!(Box::pin(outer.into_future()), Box::pin(check)).map(drop)
    }

    #[tokio::test]
    async fn the_first_calls_on_an_empty_database_do_not_wait_for_each_other() -> Result<()> {
        let pool = MySqlPool::connect(&database().await?).await?;
        let locks = Locks::database(pool.clone()).default_timeout(PATIENCE).await?;
        let (mut first, mut second) = (pool.begin().await?, pool.begin().await?);
        locks.mutex("/orders/1").until_commit(&mut first).await?;
        ensure!(locks.mutex("/orders/2").try_until_commit(&mut second).await?.is_some());
        Ok(())
    }

    /// If an insert is rolled back, the transactions that wait for its row inherit a lock on the gap.
    #[tokio::test]
    async fn the_waiter_behind_a_rollback_blocks_no_other_path() -> Result<()> {
        let neighbourhood = Neighbourhood::open("DO 0", true).await?;
        let ids = neighbourhood.new_ids(1);
        let (mut first, mut second) = (neighbourhood.pool.begin().await?, neighbourhood.pool.begin().await?);
        place(&neighbourhood.locks, &mut *first, ids.clone()).await?;
        let roll_back = async {
            let waiting = "SELECT 1 FROM information_schema.PROCESSLIST \
                           WHERE db = DATABASE() AND id <> CONNECTION_ID() AND info LIKE '%max_statement_time%'";
            eventually(async || Ok(query(waiting).fetch_optional(&neighbourhood.pool).await?)).await?;
            Ok(first.rollback().await?)
        };
        tokio::try_join!(Box::pin(place(&neighbourhood.locks, &mut *second, ids)), roll_back)?;
        neighbourhood.check_that_new_paths_are_free().await
    }

    #[tokio::test]
    async fn a_failed_try_and_a_rolled_back_savepoint_block_no_other_path() -> Result<()> {
        let neighbourhood = Neighbourhood::open("DO 0", true).await?;
        let path = format!("/orders/{}", neighbourhood.new_ids(1).start);
        let (mut holder, mut other) = (neighbourhood.pool.begin().await?, neighbourhood.pool.begin().await?);
        raw_sql("SAVEPOINT earlier").execute(&mut *holder).await?;
        neighbourhood.locks.mutex(path.as_str()).until_commit(&mut holder).await?;
        ensure!(neighbourhood.locks.mutex(path.as_str()).try_until_commit(&mut other).await?.is_none());
        raw_sql("ROLLBACK TO SAVEPOINT earlier").execute(&mut *holder).await?;
        neighbourhood.check_that_new_paths_are_free().await
    }

    #[tokio::test]
    async fn a_repeat_blocks_no_other_key() -> Result<()> {
        let neighbourhood = Neighbourhood::open("DO 0", true).await?;
        // The keys of the later calls sort directly before and after this one.
        let id = neighbourhood.next_id.load(Ordering::Relaxed) * 10 + 25;
        place_once(&neighbourhood.locks, &neighbourhood.pool, id).await?;
        let mut tx = neighbourhood.pool.begin().await?;
        assert_eq!(place_once(&neighbourhood.locks, &mut *tx, id).await?, id);
        neighbourhood.lock_new(Spelling::JoinedOnce).await?.commit().await?;
        neighbourhood.check_that_new_paths_are_free().await
    }

    #[tokio::test]
    async fn old_rows_are_deleted_beside_an_open_transaction_on_a_new_path() -> Result<()> {
        let neighbourhood = Neighbourhood::open("DO 0", true).await?;
        let open = neighbourhood.lock_new(Spelling::UntilCommit(1)).await?;
        assert_eq!(neighbourhood.locks.clean_fence(&neighbourhood.pool, Duration::ZERO).await?, 1);
        open.commit().await?;
        // The deleted row must count as new again.
        sql(&neighbourhood.url, "UPDATE zklock_fence SET path = '/a' WHERE path = '/orders/1001'").await?;
        let mut tx = neighbourhood.pool.begin().await?;
        place(&neighbourhood.locks, &mut *tx, 1000..1001).await?;
        neighbourhood.check_that_new_paths_are_free().await
    }

    #[tokio::test]
    async fn g02_a_joined_call_on_a_new_path_starts_at_the_floor() -> Result<()> {
        for has_pool in [true, false] {
            let neighbourhood = Neighbourhood::open("DO 0", has_pool).await?;
            sql(
                &neighbourhood.url,
                "UPDATE zklock_fence SET token = REPEAT(X'fe', 14) WHERE path LIKE 'floor:%'",
            )
            .await?;
            for count in [1, 12] {
                let error = neighbourhood.lock_new(Spelling::Joined(count)).await.unwrap_err();
                assert!(matches!(error.downcast_ref(), Some(Error::Fenced { .. })), "{error}");
            }
            assert_eq!(
                sql(&neighbourhood.url, "SELECT path FROM zklock_fence WHERE path LIKE '/%'").await?,
                "/orders/1000"
            );
        }
        Ok(())
    }

    #[tokio::test]
    async fn a_call_creates_no_row_in_the_database_of_another_pool() -> Result<()> {
        let (neighbourhood, other) = (Neighbourhood::open("DO 0", true).await?, database().await?);
        let pool = MySqlPool::connect(&other).await?;
        raw_sql(AssertSqlSafe(zklock::fence_table_sql::<MySql>())).execute(&pool).await?;
        let mut tx = pool.begin().await?;
        place(&neighbourhood.locks, &mut *tx, 7..8).await?;
        tx.commit().await?;
        let paths = "SELECT path FROM zklock_fence WHERE path LIKE '/%'";
        assert_eq!(
            [sql(&neighbourhood.url, paths).await?, sql(&other, paths).await?],
            ["/orders/1000", "/orders/7"]
        );
        Ok(())
    }

    #[tokio::test]
    async fn a_known_path_needs_no_second_connection_and_no_further_request() -> Result<()> {
        let url = database().await?;
        let network = Proxy::start(&url).await?;
        let pool = pool_with(&network.url(&url), "DO 0").await?;
        let locks = Locks::builder(&url).pool(pool.clone()).default_timeout(PATIENCE).await?;
        // A busy server can time out on a free row, or while it creates the row. A call then needs
        // more requests. The test repeats its measurement only if the server shows such a timeout.
        let mut id = 0;
        let [fence, locations, everything] = eventually(async || {
            id += 1;
            let (mut tx, ids) = (pool.begin().await?, id..id + 1);
            let earlier_timeouts = timeouts(&mut tx).await?;
            place(&locks, &mut *tx, ids.clone()).await?;
            let counters = [
                network.count("zklock_fence"),
                network.count("HEX(DATABASE())"),
                network.count(Request::Any),
            ];
            place(&locks, &mut *tx, ids).await?;
            let counts = counters.map(|counter| counter.seen());
            let has_timed_out = timeouts(&mut tx).await? != earlier_timeouts;
            tx.rollback().await?;
            let row = sql(&url, &format!("SELECT 1 FROM zklock_fence WHERE path = '/orders/{id}'")).await?;
            Ok((!has_timed_out && !row.is_empty()).then_some(counts))
        })
        .await?;
        assert_eq!(locations, 0, "the call has prepared to use a second connection");
        assert!(fence == 1 && everything - fence <= 3, "{everything} requests, {fence} on the fence table");
        Ok(())
    }

    /// Returns the server's count of the statements on `connection` that have exceeded their time limit.
    async fn timeouts(connection: &mut MySqlConnection) -> Result<String> {
        // The name contains `statement` on MariaDB, and `execution` on MySQL.
        let status = raw_sql("SHOW SESSION STATUS LIKE 'Max_%_time_exceeded'").fetch_one(connection).await?;
        Ok(status.try_get(1)?)
    }

    #[tokio::test]
    async fn g10_a_deadlock_at_the_fence_rows_is_retryable() -> Result<()> {
        let neighbourhood = Neighbourhood::open("DO 0", true).await?;
        let halfway = Barrier::new(2);
        let transfer = async |from: &str, to: &str| {
            let mut tx = neighbourhood.pool.begin().await?;
            neighbourhood.locks.mutex(from).until_commit(&mut tx).await?;
            halfway.wait().await;
            let error = neighbourhood.locks.mutex(to).until_commit(&mut tx).await.err();
            tx.rollback().await?;
            anyhow::Ok(error)
        };
        let errors: [_; 2] = tokio::try_join!(transfer("/a", "/b"), transfer("/b", "/a"))?.into();
        let errors: Vec<_> = errors.into_iter().flatten().collect();
        let [error] = &errors[..] else { panic!("exactly one call must fail: {errors:?}") };
        assert!(error.is_retryable() && zklock::is_retryable(error), "{error}");
        assert!(!error.to_string().contains("may have been committed"), "{error}");
        Ok(())
    }
}
