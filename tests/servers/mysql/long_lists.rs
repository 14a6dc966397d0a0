//! The statements of a long list name many rows. These tests check that they lock no other row and no gap, whatever
//! plan the server would prefer, and that they work with restrictive settings.

use anyhow::Result;
use zklock_testkit::MySql;

#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> Result<()> {
    Ok(MySql::repeat("long_lists::mariadb::", &[]).await?)
}

mod mariadb {
    use anyhow::{Context as _, Result};
    use zklock::{
        LockPath, Locks,
        sqlx::{AssertSqlSafe, MySqlConnection, MySqlPool, Row as _, raw_sql},
        zk_lock,
    };
    use zklock_fixtures::{soon, with_long_limits};
    use zklock_testkit::{MariaDb, Proxy};

    use crate::mysql::{database, eventually, pool_with, sql, user};

    const COUNT: u32 = 40;

    /// Returns `count` paths with even numbers. The odd numbers belong to the neighbours.
    fn paths(count: u32) -> Vec<String> {
        (1..=count).map(|number| format!("/items/{:04}", 2 * number)).collect()
    }

    /// Returns whether the call has got transaction locks.
    #[zk_lock(path = [LockPath::new(path) for path in paths], locks = locks, transactional)]
    async fn settle(locks: &Locks, paths: &[String], #[tx] tx: &mut MySqlConnection) -> Result<bool> {
        let labels = "/*M! SET STATEMENT sql_big_selects = 1 FOR */ SELECT /*+ SET_VAR(sql_big_selects = ON) */ \
                      COUNT(*) FROM zklock_path WHERE path LIKE '!%' LIMIT 1";
        Ok(raw_sql(labels).fetch_one(tx).await?.get::<i64, _>(0) > 0)
    }

    /// Returns statements that insert a row with each of `keys` into both tables that a list locks.
    fn insert(keys: impl Iterator<Item = String>) -> String {
        let values = keys.map(|key| format!("SELECT '{key}' path")).collect::<Vec<_>>().join(" UNION ALL ");
        format!(
            "INSERT INTO zklock_path (path) {values}; \
             INSERT INTO zklock_fence (path, ensemble, token, attempt, writer) \
             SELECT path, REPEAT('x', 16), '', '', '' FROM ({values}) v"
        )
    }

    #[tokio::test]
    async fn a_list_locks_neither_the_row_nor_the_gap_of_another_path() -> Result<()> {
        // The server is most inclined to scan a table that has little more than the rows of the list.
        for (has_transaction_locks, neighbours) in [(true, 1), (true, COUNT), (false, 1), (false, COUNT)] {
            let url = database().await?;
            let proxy = Proxy::start(&url).await?;
            let level = "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ";
            let pool = pool_with(&proxy.url(&url), level).await?;
            let builder = with_long_limits(&url).transaction_locks(has_transaction_locks);
            let locks = builder.pool(pool).await?;
            let paths = paths(COUNT);
            settle(&locks, &paths[..1]).await?;

            let neighbours = || (0..neighbours).map(|number| format!("/items/{:04}", 2 * number + 1));
            sql(&url, &insert(neighbours())).await?;
            let direct = pool_with(&url, "SET innodb_lock_wait_timeout = 1").await?;
            let mut other = direct.begin().await?;
            for key in neighbours() {
                let lock = |table| format!("SELECT 1 FROM {table} WHERE path = '{key}' FOR UPDATE; ");
                raw_sql(AssertSqlSafe(lock("zklock_fence") + &lock("zklock_path")))
                    .execute(&mut *other)
                    .await?;
            }

            // The first round creates the rows. The second follows fresh statistics, which can change the plans.
            for _ in 0..2 {
                eventually(async || {
                    // When the server replies to this message, the transaction has all its locks.
                    let closing = proxy.hold_reply("RELEASE SAVEPOINT", 1);
                    let fill_gaps = async {
                        closing.fired().await.context("the list has waited for a neighbour")?;
                        let filled = fill_gaps(&url).await;
                        closing.release();
                        filled.context("the list has locked a gap")
                    };
                    let (has_labels, _) = tokio::try_join!(settle(&locks, &paths), fill_gaps)?;
                    Ok((has_labels == has_transaction_locks).then_some(()))
                })
                .await?;
                sql(&url, "ANALYZE TABLE zklock_fence, zklock_path").await?;
            }
        }
        Ok(())
    }

    /// Inserts rows before and after those of the list and among its labels, and rolls back.
    async fn fill_gaps(url: &str) -> Result<String> {
        let beside_paths = (0..=2 * COUNT).map(|number| format!("/items/{number:04}-gap"));
        let beside_labels = (0..=255).map(|number| format!("!{number:02x}"));
        let insert = insert(beside_paths.chain(beside_labels).chain(["~".to_owned()]));
        sql(url, &format!("SET innodb_lock_wait_timeout = 1; BEGIN; {insert}; ROLLBACK")).await
    }

    /// Runs a list with new and with known rows, in both forms, and checks that it has written all rows.
    async fn settles_in_both_forms(url: &str, pool: &MySqlPool, paths: &[String]) -> Result<()> {
        for has_transaction_locks in [true, false] {
            let builder = with_long_limits(url).transaction_locks(has_transaction_locks);
            let locks = builder.pool(pool.clone()).await?;
            for _ in 0..2 {
                eventually(
                    async || Ok((settle(&locks, paths).await? == has_transaction_locks).then_some(())),
                )
                .await?;
            }
            soon("the end of the session", locks.close()).await;
        }

        let written = "SELECT COUNT(*), COUNT(DISTINCT writer) FROM zklock_fence WHERE path LIKE '/%'";
        let row = raw_sql(written).fetch_one(&MySqlPool::connect(url).await?).await?;
        assert_eq!((row.get(0), row.get(1)), (i64::try_from(paths.len())?, 1_i64));
        Ok(())
    }

    #[tokio::test]
    async fn a_list_needs_no_further_privilege_or_setting() -> Result<()> {
        for setup in [
            "SET sql_safe_updates = 1, sql_select_limit = 1, max_join_size = 30",
            "SET NAMES latin1, sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES' /*M! ',EMPTY_STRING_IS_NULL' */",
            "SET sql_mode = 'ANSI' /*M! ',ORACLE' */",
        ] {
            let url = database().await?;
            let (_, restricted) = user(&url, "SELECT, INSERT, UPDATE, DELETE, CREATE").await?;
            let pool = pool_with(&restricted, setup).await?;
            settles_in_both_forms(&url, &pool, &paths(COUNT)).await.context(setup)?;
        }
        Ok(())
    }

    #[tokio::test]
    async fn the_longest_list_of_the_longest_paths_fits_into_a_packet_of_one_megabyte() -> Result<()> {
        let server = MariaDb::builder().option("--max-allowed-packet=1M").start().await?;
        let url = server.create_database("packets").await?;
        let paths: Vec<_> = paths(250).iter().map(|path| format!("{path:x<480}")).collect();
        settles_in_both_forms(&url, &MySqlPool::connect(&url).await?, &paths).await
    }
}
