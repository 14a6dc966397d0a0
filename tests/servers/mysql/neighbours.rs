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
    use tokio::time::timeout;
    use zklock::{
        Error, Locks,
        sqlx::{MySqlConnection, MySqlPool, Row as _, query, raw_sql},
        zk_lock,
    };
    use zklock_fixtures::PATIENCE;
    use zklock_testkit::{Proxy, Request};

    use crate::mysql::{
        database, eventually,
        open::{Open, read_committed},
        pool_of, pool_with, sql,
    };

    #[zk_lock(path = ["/orders/{id}" for id in ids], locks = locks, transactional)]
    async fn place(locks: &Locks, ids: Range<u32>, #[tx(join)] _tx: &mut MySqlConnection) -> Result<()> {
        Ok(())
    }

    #[zk_lock(path = "/orders/{id}", once(name = "place_once", key = "{id}"), locks = locks, transactional)]
    async fn place_once(locks: &Locks, id: u32, #[tx(join)] _tx: &mut MySqlConnection) -> Result<u32> {
        Ok(id)
    }

    #[derive(Clone, Copy, Debug)]
    enum Spelling {
        Own(u32),
        OwnOnce,
        Joined(u32),
        JoinedOnce,
        UntilCommit(u32),
        /// A joined call with `once`, at the level of the pool, whose path the outer call holds.
        ReenteredOnce,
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
        Spelling::ReenteredOnce,
    ];

    struct Neighbourhood {
        url: String,
        pool: MySqlPool,
        locks: Locks,
        next_id: AtomicU32,
    }

    impl Neighbourhood {
        /// Opens a service whose connections run `setup`.
        async fn open(setup: &'static str) -> Result<Self> {
            let url = database().await?;
            let pool = pool_of(16, &url, setup).await?;
            let builder = Locks::builder(&url).default_timeout(PATIENCE).default_wait(PATIENCE);
            let locks = builder.pool(pool.clone()).await?;
            // This creates zklock's tables.
            place_once(&locks, 1000, &pool).await?;
            Ok(Self { url, pool, locks, next_id: AtomicU32::new(1001) })
        }

        /// Returns ids that ascend, as order numbers do, so that their rows belong in the same gap.
        fn new_ids(&self, count: u32) -> Range<u32> {
            let first = self.next_id.fetch_add(count, Ordering::Relaxed);
            first..first + count
        }

        /// Locks new paths, and returns the outer call, if the spelling has one.
        async fn lock_new(&self, spelling: Spelling) -> Result<Option<Open<'_>>> {
            let locks = &self.locks;
            let ids = self.new_ids(match spelling {
                Spelling::Own(count) | Spelling::Joined(count) | Spelling::UntilCommit(count) => count,
                Spelling::OwnOnce | Spelling::JoinedOnce | Spelling::ReenteredOnce => 1,
            });
            let id = ids.start;

            let call = async {
                let open = match spelling {
                    Spelling::Own(_) => return place(locks, ids, &self.pool).await.map(|()| None),
                    Spelling::OwnOnce => return place_once(locks, id, &self.pool).await.map(|_| None),
                    Spelling::Joined(_) => {
                        Open::after(locks, async move |tx| place(locks, ids, tx).await).await
                    }
                    Spelling::JoinedOnce => {
                        Open::after(locks, async move |tx| place_once(locks, id, tx).await.map(drop)).await
                    }
                    Spelling::UntilCommit(_) => {
                        let lock = locks.all(ids.map(|id| format!("/orders/{id}")));
                        Open::after(locks, async |tx| Ok(lock.until_commit(tx).await.map(drop)?)).await
                    }
                    Spelling::ReenteredOnce => self.reenter_once(id).await,
                };
                open.map(Some)
            };
            let locked = timeout(PATIENCE / 2, Box::pin(call)).await;
            locked.with_context(|| format!("{spelling:?} has waited for another path"))?
        }

        async fn reenter_once(&self, id: u32) -> Result<Open<'_>> {
            Open::at_gate(|gate| {
                self.locks.mutex(format!("/orders/{id}")).transaction(
                    async move |tx: &mut MySqlConnection| {
                        assert_eq!(place_once(&self.locks, id, tx).await?, id);
                        gate.wait().await
                    },
                )
            })
            .await
        }

        /// Checks that every spelling gets new paths while all earlier transactions are still open.
        async fn check_that_new_paths_are_free(&self) -> Result<()> {
            let mut open = Vec::new();
            for spelling in SPELLINGS.into_iter().chain([Spelling::OwnOnce]) {
                open.extend(self.lock_new(spelling).await?);
            }
            try_join_all(open.into_iter().map(Open::commit)).await?;
            Ok(())
        }
    }

    #[tokio::test]
    async fn open_transactions_block_no_other_path() -> Result<()> {
        for setup in ["DO 0", "SET autocommit = 0", "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE"] {
            Neighbourhood::open(setup).await?.check_that_new_paths_are_free().await.context(setup)?;
        }
        Ok(())
    }

    /// With this setting, locking a row that is newer than the snapshot ends the transaction.
    #[tokio::test]
    async fn snapshot_isolation_allows_new_paths_only_on_mariadb() -> Result<()> {
        let neighbourhood = Neighbourhood::open("/*M!101108 SET innodb_snapshot_isolation = ON */").await?;
        neighbourhood.check_that_new_paths_are_free().await?;

        let body = async |tx: &mut MySqlConnection| {
            query("SELECT 1 FROM zklock_once").execute(&mut *tx).await?;
            place(&neighbourhood.locks, neighbourhood.new_ids(1), tx).await
        };
        let open = Open::after(&neighbourhood.locks, body).await?;
        assert!(neighbourhood.locks.clean_fence(&neighbourhood.pool, Duration::ZERO).await? > 0);
        open.commit().await
    }

    #[tokio::test]
    async fn concurrent_calls_on_new_paths_do_not_fail_each_other() -> Result<()> {
        let neighbourhood = &Neighbourhood::open("DO 0").await?;
        for spelling in SPELLINGS {
            let requests = (0..4).map(async |_| {
                for _ in 0..3 {
                    if let Some(open) = neighbourhood.lock_new(spelling).await? {
                        open.commit().await?;
                    }
                }
                anyhow::Ok(())
            });
            try_join_all(requests).await?;
        }
        Ok(())
    }

    #[tokio::test]
    async fn the_first_calls_on_an_empty_database_do_not_wait_for_each_other() -> Result<()> {
        let pool = MySqlPool::connect(&database().await?).await?;
        let locks = Locks::database(pool).default_timeout(PATIENCE).await?;
        let first = Open::after(&locks, async |tx| place(&locks, 1..2, tx).await).await?;

        let second =
            async |tx: &mut MySqlConnection| Ok(locks.mutex("/orders/2").try_until_commit(tx).await?);
        ensure!(read_committed(&locks, second).await?.is_some());
        first.commit().await
    }

    #[tokio::test]
    async fn a_failed_try_and_a_rolled_back_savepoint_block_no_other_path() -> Result<()> {
        let neighbourhood = Neighbourhood::open("DO 0").await?;
        let locks = &neighbourhood.locks;
        let path = format!("/orders/{}", neighbourhood.new_ids(1).start);

        let hold = async |tx: &mut MySqlConnection| {
            raw_sql("SAVEPOINT earlier").execute(&mut *tx).await?;
            locks.mutex(path.as_str()).until_commit(&mut *tx).await?;
            raw_sql("ROLLBACK TO SAVEPOINT earlier").execute(tx).await?;
            Ok(())
        };
        let _holder = Open::after(locks, hold).await?;

        let fail = async |tx: &mut MySqlConnection| {
            ensure!(locks.mutex(path.as_str()).try_until_commit(tx).await?.is_none());
            Ok(())
        };
        let _other = Open::after(locks, fail).await?;
        neighbourhood.check_that_new_paths_are_free().await
    }

    #[tokio::test]
    async fn a_repeat_blocks_no_other_key() -> Result<()> {
        let neighbourhood = Neighbourhood::open("DO 0").await?;
        // The keys of the later calls sort directly before and after this one.
        let id = neighbourhood.next_id.load(Ordering::Relaxed) * 10 + 25;
        place_once(&neighbourhood.locks, id, &neighbourhood.pool).await?;

        let _repeat = neighbourhood.reenter_once(id).await?;
        neighbourhood.check_that_new_paths_are_free().await
    }

    #[tokio::test]
    async fn old_rows_are_deleted_beside_an_open_transaction_on_a_new_path() -> Result<()> {
        let neighbourhood = Neighbourhood::open("DO 0").await?;
        let open = neighbourhood.lock_new(Spelling::UntilCommit(1)).await?.unwrap();
        assert_eq!(neighbourhood.locks.clean_fence(&neighbourhood.pool, Duration::ZERO).await?, 1);
        open.commit().await?;
        // The deleted row must count as new again.
        sql(&neighbourhood.url, "UPDATE zklock_fence SET path = '/a' WHERE path = '/orders/1001'").await?;
        let locks = &neighbourhood.locks;
        let _open = Open::after(locks, async |tx| place(locks, 1000..1001, tx).await).await?;
        neighbourhood.check_that_new_paths_are_free().await
    }

    #[tokio::test]
    async fn g02_a_joined_call_on_a_new_path_starts_at_the_floor() -> Result<()> {
        let neighbourhood = Neighbourhood::open("DO 0").await?;
        let url = &neighbourhood.url;
        sql(url, "UPDATE zklock_fence SET token = REPEAT(X'fe', 14) WHERE path LIKE 'floor:%'").await?;

        for count in [1, 12] {
            let error = neighbourhood.lock_new(Spelling::Joined(count)).await.map(drop).unwrap_err();
            assert!(matches!(error.downcast_ref(), Some(Error::Fenced { .. })), "{error}");
        }
        assert_eq!(sql(url, "SELECT path FROM zklock_fence WHERE path LIKE '/%'").await?, "/orders/1000");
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
        let mut measure = async |tx: &mut MySqlConnection| {
            id += 1;
            let earlier_timeouts = timeouts(tx).await?;
            place(&locks, id..id + 1, &mut *tx).await?;

            let counters = [
                network.count("zklock_fence"),
                network.count("HEX(DATABASE())"),
                network.count(Request::Any),
            ];
            place(&locks, id..id + 1, &mut *tx).await?;
            let counts = counters.map(|counter| counter.seen());

            let has_timed_out = timeouts(tx).await? != earlier_timeouts;
            let row = sql(&url, &format!("SELECT 1 FROM zklock_fence WHERE path = '/orders/{id}'")).await?;
            Ok((!has_timed_out && !row.is_empty()).then_some(counts))
        };
        let [fence, locations, everything] =
            eventually(async || read_committed(&locks, &mut measure).await).await?;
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
}
