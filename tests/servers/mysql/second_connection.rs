//! The second connection, which creates the fence row of a new path, does not disturb the application.

use anyhow::Result;
use zklock_testkit::MySql;

#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> Result<()> {
    Ok(MySql::repeat("second_connection::mariadb::", &[]).await?)
}

mod mariadb {
    use anyhow::Result;
    use zklock::{
        Error, LockPath, Locks,
        sqlx::{MySqlConnection, MySqlPool, query_scalar, raw_sql},
        zk_lock,
    };
    use zklock_fixtures::{patient, soon};

    use crate::mysql::{
        database, eventually,
        open::{Open, read_committed},
        pool_of, sql,
    };

    async fn open(connections: u32, setup: &str) -> Result<(String, MySqlPool, Locks)> {
        let url = database().await?;
        let pool = pool_of(connections, &url, setup).await?;
        let locks = patient(&url).pool(pool.clone()).await?;
        Ok((url, pool, locks))
    }

    /// Locks a new path, and returns whether another connection has committed its fence row.
    async fn is_created_ahead(
        url: &str,
        locks: &Locks,
        path: &str,
        tx: &mut MySqlConnection,
    ) -> Result<bool> {
        locks.mutex(path).until_commit(tx).await?;
        Ok(sql(url, &format!("SELECT COUNT(*) FROM zklock_fence WHERE path = '{path}'")).await? == "1")
    }

    /// Does the same in a transaction without a lock.
    async fn is_created_ahead_alone(url: &str, locks: &Locks, path: &str) -> Result<bool> {
        read_committed(locks, async |tx| is_created_ahead(url, locks, path, tx).await).await
    }

    #[tokio::test]
    async fn a_pool_with_room_supplies_the_connection() -> Result<()> {
        let (url, pool, locks) = open(2, "DO 0").await?;
        // A call that had just returned its connection would make the pool open another one.
        eventually(async || Ok((pool.num_idle() == 1).then_some(()))).await?;
        assert!(is_created_ahead_alone(&url, &locks, "/a").await?);
        eventually(async || Ok((pool.size() == 2).then_some(()))).await
    }

    #[zk_lock(path = "/outer", locks = locks, transactional(isolation = "read committed"))]
    async fn under_outer_lock(
        url: &str,
        locks: &Locks,
        path: &str,
        #[tx] tx: &mut MySqlConnection,
    ) -> Result<bool> {
        is_created_ahead(url, locks, path, tx).await
    }

    #[tokio::test]
    async fn a_full_pool_gets_a_second_connection() -> Result<()> {
        let (url, pool, locks) = open(1, "DO 0").await?;
        assert!(under_outer_lock(&url, &locks, "/a").await?);
        assert!(is_created_ahead_alone(&url, &locks, "/b").await?);
        sql(&url, "DELETE FROM zklock_fence").await?;
        let new_store = patient("memory:").pool(pool.clone()).await?;
        assert!(is_created_ahead_alone(&url, &new_store, "/d").await?);
        Ok(())
    }

    /// MySQL reports such a connection with an error of the server, and MariaDB only closes it.
    #[tokio::test]
    async fn an_expired_connection_is_replaced() -> Result<()> {
        let (url, pool, locks) = open(2, "DO 0").await?;
        let body = async |tx: &mut MySqlConnection| {
            let mut idle = pool.acquire().await?;
            let id: u64 = query_scalar("SELECT CONNECTION_ID()").fetch_one(&mut *idle).await?;
            raw_sql("SET wait_timeout = 1").execute(&mut *idle).await?;
            drop(idle);

            let listed = format!("SELECT 1 FROM information_schema.PROCESSLIST WHERE id = {id}");
            eventually(async || Ok(sql(&url, &listed).await?.is_empty().then_some(()))).await?;
            is_created_ahead(&url, &locks, "/a", tx).await
        };
        assert!(read_committed(&locks, body).await?);
        Ok(())
    }

    #[tokio::test]
    async fn tests_that_roll_back_neither_wait_for_each_other_nor_fail_the_service() -> Result<()> {
        for setup in ["DO 0", "SET autocommit = 0"] {
            let (_, pool, service) = open(5, setup).await?;
            let memory = patient("memory:").pool(pool).await?;
            let mut tests = Vec::new();
            for paths in [&["/a"][..], &["/b", "/c", "/d", "/e", "/f", "/g"], &["/h"]] {
                let lock = memory.all(paths.iter().copied());
                let test = Open::after(&memory, async |tx| Ok(lock.until_commit(tx).await.map(drop)?));
                tests.push(soon("the locks of a test", test).await?);
            }
            for test in tests {
                test.roll_back().await;
            }
            service.all(["/b", "/c", "/d", "/e", "/f"]).transaction(nothing).await?;
            service.mutex("/a").transaction(nothing).await?;
            read_committed(&service, async |tx| Ok(service.all(["/g", "/h"]).until_commit(tx).await?))
                .await?;
        }
        Ok(())
    }

    #[tokio::test]
    async fn g02_a_row_that_another_store_has_adopted_stays() -> Result<()> {
        let (url, pool, service) = open(5, "DO 0").await?;
        let other = patient("memory:").pool(pool.clone()).await?;
        assert!(is_created_ahead_alone(&url, &service, "/adopted").await?);
        other.adopt_fence(&pool, Some(&LockPath::new("/adopted")?)).await?;
        let own = service.mutex("/adopted").transaction(nothing).await;
        let join =
            async |tx: &mut MySqlConnection| Ok(service.mutex("/adopted").until_commit(tx).await.map(drop));
        let joined = read_committed(&service, join).await?;
        for result in [own, joined] {
            assert!(matches!(result, Err(Error::ForeignFence { .. })), "{result:?}");
        }
        // After a move of all locks, the old store must not even delete an unused row.
        other.adopt_fence(&pool, None).await?;
        assert!(is_created_ahead_alone(&url, &other, "/unused").await?);
        let refused = service.mutex("/unused").transaction(nothing).await;
        assert!(matches!(refused, Err(Error::ForeignFence { .. })), "{refused:?}");
        Ok(other.mutex("/unused").transaction(nothing).await?)
    }

    async fn nothing(tx: &mut MySqlConnection) -> Result<(), Error> {
        assert!(raw_sql("DO 0").execute(tx).await.is_ok());
        Ok(())
    }
}
