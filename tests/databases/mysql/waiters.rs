//! On `InnoDB`, a successful wait for a row also locks that row. These tests check what a waiter keeps.

use anyhow::Result;
use zklock_testkit::MySql;

#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> Result<()> {
    Ok(MySql::repeat("waiters::mariadb::", &[]).await?)
}

mod mariadb {
    use anyhow::Result;
    use zklock::{
        Locks,
        sqlx::{MySqlPool, raw_sql},
    };
    use zklock_fixtures::PATIENCE;
    use zklock_testkit::wait_until;

    use crate::mysql::{database, sql};

    const PATH: &str = "/account";
    const ROOM: &str = "/account (waiting)";

    /// A holder of release 0.1.3 keeps its grant until it has the fence row, and would deadlock with the waiter.
    #[tokio::test]
    async fn g09_a_waiter_leaves_the_fence_row_to_the_holder() -> Result<()> {
        let url = database().await?;
        wait_behind_holder(&url, "DO 0", async || {
            let read = format!("SELECT 1 FROM zklock_fence WHERE path = '{PATH}' FOR UPDATE");
            assert_eq!(sql(&url, &read).await?, "1");
            Ok(())
        })
        .await
    }

    #[tokio::test]
    async fn a_waiter_keeps_its_earlier_row_locks_and_writes() -> Result<()> {
        const READ: &str = "SELECT stock FROM items FOR UPDATE";
        for (first, stock) in [(READ, "7"), ("UPDATE items SET stock = 6", "6")] {
            let url = database().await?;
            sql(&url, "CREATE TABLE items AS SELECT 7 AS stock").await?;
            wait_behind_holder(&url, first, async || {
                let read = sql(&url, &format!("SET innodb_lock_wait_timeout = 2; {READ}")).await;
                assert!(read.is_err_and(|error| error.to_string().contains("ERROR 1205")));
                Ok(())
            })
            .await?;
            assert_eq!(sql(&url, READ).await?, stock);
        }
        Ok(())
    }

    /// Runs `first` in a transaction, which then waits for the path and commits. `check` runs when that
    /// transaction has found the fence row free, but another holder has the path.
    async fn wait_behind_holder(
        url: &str,
        first: &'static str,
        check: impl AsyncFnOnce() -> Result<()>,
    ) -> Result<()> {
        let pool = MySqlPool::connect(url).await?;
        let connect = || Locks::database(pool.clone()).default_timeout(None).default_wait(None);
        let (ours, theirs) = (connect().await?, connect().await?);
        let has_waiter = async |path| theirs.inspect(path).await.is_ok_and(|entries| entries.len() == 2);

        let (mut owner, mut waiter) = (pool.begin().await?, pool.begin().await?);
        theirs.mutex(PATH).until_commit(&mut owner).await?;
        // A waiter looks at the row by itself only if the waiting room does not move.
        let _room = theirs.mutex(ROOM).acquire().await?;
        raw_sql(first).execute(&mut *waiter).await?;
        let wait = async {
            ours.mutex(PATH).until_commit(&mut waiter).await?;
            anyhow::Ok(waiter.commit().await?)
        };
        let hold = async {
            wait_until(PATIENCE, "the waiter enters the room", async || has_waiter(ROOM).await).await?;
            let _holder = theirs.mutex(PATH).acquire().await?;
            owner.commit().await?;
            wait_until(PATIENCE, "the waiter asks for the path", async || has_waiter(PATH).await).await?;
            check().await
        };
        tokio::time::timeout(2 * PATIENCE, async { tokio::try_join!(wait, hold) }).await?.map(drop)
    }
}
