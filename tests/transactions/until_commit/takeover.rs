//! The application's transaction is the holder of its locks, for every other client of the store.

use sqlx::{PgConnection, PgPool, Postgres, Transaction};
use zklock::{Error, Locks, zk_lock};
use zklock_fixtures::{Outcome, Problem, empty, libraries::Library, shop::Then, soon};
use zklock_testkit::{Proxy, Request};

use crate::world::{World, builder};

#[zk_lock(path = "/a", locks = locks, transactional)]
async fn joined(locks: &Locks, then: Then, #[tx(join)] tx: &mut PgConnection) -> Result<(), Problem> {
    then.end(tx).await
}

#[tokio::test]
async fn g04_a_joined_call_excludes_a_plain_guard_until_the_commit_even_if_it_has_failed() -> Outcome {
    for fails in [false, true] {
        let world = World::unused(Library::Sqlx).await;
        let pool = PgPool::connect(&world.url).await?;

        // Only the second round takes its lock without the queue.
        for _ in 0..2 {
            let mut tx = pool.begin().await?;
            let result = joined(&world.ours, if fails { Then::Fail } else { Then::Return }, &mut tx).await;
            assert_eq!(result.is_err(), fails, "{result:?}");
            world.queued("/a", 0).await;
            assert!(world.is_taken("/a").await);

            let guard = tokio::spawn(world.theirs.mutex("/a").acquire());
            world.queued("/a", 1).await;
            assert!(!guard.is_finished());
            tx.commit().await?;
            soon("the guard", guard).await??.release().await?;
        }
    }
    Ok(())
}

/// The server cannot see this cycle, because the plain lock waits only in the store's queue.
#[tokio::test]
async fn g10_a_deadlock_between_the_transaction_and_a_plain_lock_has_one_victim() -> Outcome {
    let world = World::new(Library::Sqlx).await;
    let mut tx = PgPool::connect(&world.url).await?.begin().await?;
    joined(&world.ours, Then::Return, &mut tx).await?;
    let guard = world.theirs.mutex("/b").acquire().await?;

    let in_transaction = async {
        let result = world.ours.mutex("/b").until_commit(&mut tx).await.map(drop);
        tx.rollback().await.unwrap();
        result
    };
    let plain = async {
        let result = guard.run(world.theirs.mutex("/a").acquire()).await.flatten().map(drop);
        drop(guard);
        result
    };
    let results = soon("a victim", async { tokio::join!(Box::pin(in_transaction), Box::pin(plain)) }).await;
    assert!(
        matches!(results, (Ok(()), Err(Error::Deadlock { .. })) | (Err(Error::Deadlock { .. }), Ok(()))),
        "{results:?}"
    );
    Ok(())
}

#[tokio::test]
async fn g02_a_joined_call_above_read_committed_is_refused() -> Outcome {
    let world = World::new(Library::Sqlx).await;
    let pool = PgPool::connect(&world.url).await?;

    let mut tx = pool.begin_with("BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
    let refused = joined(&world.ours, Then::Panic, &mut tx).await;
    let Err(Problem::Lock(error @ Error::Config { .. })) = refused else { panic!("{refused:?}") };
    assert!(error.to_string().contains("above READ COMMITTED"), "{error}");
    assert!(!world.is_taken("/a").await);
    Ok(())
}

#[tokio::test]
async fn g09_six_clients_in_open_transactions_are_served_in_order() -> Outcome {
    let world = World::new(Library::Sqlx).await;
    let pool = PgPool::connect(&world.url).await?;
    let mut holder = lock_in(&world.ours, pool.begin().await?, true).await?;
    world.queued("/a", 0).await;

    let mut clients = Vec::new();
    for number in 0..6 {
        let locks = [&world.ours, &world.theirs][number % 2].clone();
        let tx = pool.begin().await?;
        clients.push(tokio::spawn(async move { lock_in(&locks, tx, number % 3 == 0).await }));
        world.queued("/a", number + 1).await;
    }

    // A client that is served out of turn would never commit.
    while !clients.is_empty() {
        assert!(!clients.iter().any(tokio::task::JoinHandle::is_finished));
        holder.commit().await?;
        holder = soon("the next client's turn", clients.remove(0)).await??;
        world.queued("/a", clients.len()).await;
    }
    Ok(())
}

#[tokio::test]
async fn g04_a_tenant_whose_search_path_lacks_the_lock_tables_holds_its_lock() -> Outcome {
    for (joins, is_contended) in [(false, false), (false, true), (true, false), (true, true)] {
        let world = World::unused(Library::Sqlx).await;
        world.sql("CREATE SCHEMA tenant").await;
        let pool = PgPool::connect(&world.url).await?;

        // The first round also creates the function and the fence table.
        for _ in 0..2 {
            let tx = pool.begin_with("BEGIN; SET LOCAL search_path = tenant").await?;
            let rival = if is_contended { Some(world.theirs.mutex("/a").acquire().await?) } else { None };
            let (tx, ()) = tokio::join!(lock_in(&world.ours, tx, joins), async {
                if let Some(rival) = rival {
                    world.queued("/a", 2).await;
                    drop(rival);
                }
            });

            let mut tx = tx?;
            let search_path: String = sqlx::query_scalar("SHOW search_path").fetch_one(&mut *tx).await?;
            assert_eq!(search_path, "tenant");
            world.queued("/a", 0).await;
            assert!(world.is_taken("/a").await, "joins: {joins}, contended: {is_contended}");

            tx.commit().await?;
            world.theirs.mutex("/a").acquire().await?.release().await?;
        }
    }
    Ok(())
}

/// This program also locks `/a` in its transactions.
#[tokio::test]
async fn a_plain_lock_outside_a_transaction_sends_nothing_to_the_database_of_the_application() -> Outcome {
    #[zk_lock(path = "/a", locks = locks)]
    async fn plain(locks: &Locks) -> Result<(), Error> {
        Ok(())
    }

    let (url, _) = empty::postgres().await?;
    let network = Proxy::start(&url).await?;
    let pool = PgPool::connect_lazy(&network.url(&url))?;
    let locks = builder(&empty::chroot().await?.url()).pool(pool).await?;
    let requests = network.count(Request::Any);
    let logins = network.accepted();

    plain(&locks).await?;
    for lock in [locks.mutex("/a"), locks.read("/a"), locks.semaphore("/a", 2), locks.all(["/a", "/b"])] {
        lock.acquire().await?.release().await?;
    }
    locks.close().await;
    assert_eq!((network.accepted(), requests.seen()), (logins, 0));
    Ok(())
}

/// Gives the lock `/a` to `tx`, with a joined call or with `until_commit`.
async fn lock_in(
    locks: &Locks,
    mut tx: Transaction<'static, Postgres>,
    joins: bool,
) -> Result<Transaction<'static, Postgres>, Problem> {
    if joins {
        joined(locks, Then::Return, &mut tx).await?;
    } else {
        locks.mutex("/a").until_commit(&mut tx).await?;
    }
    Ok(tx)
}
