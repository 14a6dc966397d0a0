//! The transactions of the application whose end would not free a lock. Their calls are refused before they queue.

use sqlx::{MySqlPool, PgConnection, PgPool, Pool, SqlitePool, Transaction};
use zklock::{Database, Error, Locks, SqlTransaction, zk_lock};
use zklock_fixtures::{Outcome, empty, libraries::Library, soon};

use crate::world::{World, builder, lock};

#[tokio::test]
async fn g04_a_transaction_on_mariadb_is_refused() -> Outcome {
    let pool = MySqlPool::connect(&empty::mariadb().await?.0).await?;
    let locks = Locks::database(pool.clone()).default_timeout(None).default_wait(None).await?;
    expect_refusals(&locks, &pool, "does not run on PostgreSQL").await
}

#[tokio::test]
async fn g04_a_transaction_on_sqlite_is_refused() -> Outcome {
    let (url, _owner) = empty::sqlite().await?;
    let pool = SqlitePool::connect(&url).await?;
    let locks = Locks::database(pool.clone()).default_timeout(None).default_wait(None).await?;
    expect_refusals(&locks, &pool, "does not run on PostgreSQL").await
}

#[tokio::test]
async fn g04_a_transaction_on_postgres_is_refused_if_the_locks_are_in_another_store() -> Outcome {
    let pool = PgPool::connect(&empty::postgres().await?.0).await?;
    for store in ["memory:".to_owned(), empty::chroot().await?.url(), empty::mariadb().await?.0] {
        let locks = builder(&store).pool(pool.clone()).await?;
        expect_refusals(&locks, &pool, "not stored in that transaction's database").await?;
    }
    Ok(())
}

/// After a successful call, zklock sends its first statement without checking the database.
#[tokio::test]
async fn g04_a_transaction_in_another_postgres_database_is_refused() -> Outcome {
    let without_lock_tables = empty::postgres().await?.0;
    let with_other_lock_tables = World::new(Library::Sqlx).await.url;

    for url in [without_lock_tables, with_other_lock_tables] {
        let world = World::unused(Library::Sqlx).await;
        let pool = PgPool::connect(&url).await?;
        expect_refusals(&world.ours, &pool, "not stored in that transaction's database").await?;

        lock(&world.ours, "/b", &mut world.begin().await).await;
        expect_refusals(&world.ours, &pool, "database").await?;
        lock(&world.ours, "/b", &mut world.begin().await).await;
    }
    Ok(())
}

#[tokio::test]
async fn g04_a_transaction_is_refused_if_transaction_locks_are_off() -> Outcome {
    let (url, _) = empty::postgres().await?;
    let locks = builder(&url).transaction_locks(false).await?;
    expect_refusals(&locks, &PgPool::connect(&url).await?, "`transaction_locks(false)`").await
}

#[tokio::test]
async fn g04_a_shared_lock_is_refused() -> Outcome {
    #[zk_lock(path = "/a", read, locks = locks, transactional(unfenced))]
    async fn read(locks: &Locks, #[tx(join)] _tx: &mut PgConnection) -> Result<(), Error> {
        Ok(())
    }

    let (url, _) = empty::postgres().await?;
    let locks = builder(&url).await?;
    let pool = PgPool::connect(&url).await?;
    let calls = async || {
        let mut tx = pool.begin().await?;
        assert_refused(read(&locks, &mut tx).await, "only exclusive locks");
        for lock in [locks.read("/a"), locks.semaphore("/a", 2)] {
            assert_refused(lock.until_commit(&mut tx).await.map(drop), "only exclusive locks");
        }
        Ok(())
    };
    whoever_holds_the_path(&locks, calls).await
}

/// Checks that a transaction on `pool` can neither get a lock nor be joined.
async fn expect_refusals<DB: Database>(locks: &Locks, pool: &Pool<DB>, reason: &str) -> Outcome
where
    Transaction<'static, DB>: SqlTransaction,
{
    let calls = async || {
        let given = locks.mutex("/a").until_commit(&mut pool.begin().await?).await;
        assert_refused(given.map(drop), reason);

        let joined = locks.mutex("/a").transaction_on(&mut pool.begin().await?, async |_| Ok(())).await;
        assert_refused(joined, reason);
        Ok(())
    };
    whoever_holds_the_path(locks, calls).await
}

/// Makes `calls` while `/a` has another holder, while a call around them holds it, and while it is free.
async fn whoever_holds_the_path(locks: &Locks, calls: impl AsyncFn() -> Outcome) -> Outcome {
    let holder = locks.write("/a").acquire().await?;
    soon("the refusals on a taken path", Box::pin(calls())).await?;
    holder.run(Box::pin(calls())).await??;

    holder.release().await?;
    Box::pin(calls()).await
}

#[track_caller]
fn assert_refused(result: Result<(), Error>, reason: &str) {
    let Err(error @ Error::Config { .. }) = result else { panic!("{result:?}") };
    for part in ["a transaction that the application began", reason, "`#[zklock::transactional]`"] {
        assert!(error.to_string().contains(part), "{error}");
    }
}
