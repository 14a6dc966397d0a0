//! A joined call re-enters a lock that its transaction has taken with `until_commit`.

use std::time::Duration;

use sqlx::{Connection as _, PgConnection};
use zklock::{Error, Locks, zk_lock};
use zklock_fixtures::libraries::Library;

use crate::world::{World, lock, try_lock};

#[zk_lock(path = "/a", wait = "20s", locks = locks, transactional)]
async fn joined(locks: &Locks, #[tx(join)] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = ["/a", "/b"], once(name = "list", key = "{key}"), locks = locks, transactional)]
async fn list(locks: &Locks, key: u32, #[tx(join)] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn g10_a_joined_call_does_not_wait_for_its_own_transaction() {
    let world = World::unused(Library::Sqlx).await;
    let (locks, mut connection) = (&world.ours, PgConnection::connect(&world.url).await.unwrap());
    // Only the second round takes its lock without the queue.
    for round in 0..2 {
        let mut tx = connection.begin().await.unwrap();
        locks.mutex("/a").until_commit(&mut tx).await.unwrap();
        joined(locks, &mut tx).await.unwrap();
        list(locks, round, &mut tx).await.unwrap();
        locks
            .mutex("/a")
            .transaction_on(&mut tx, async |_: &mut PgConnection| Ok::<_, Error>(()))
            .await
            .unwrap();
        for path in ["/a", "/b"] {
            assert_eq!(try_lock(world.theirs.mutex(path), &mut world.begin().await).await, None);
        }
        tx.commit().await.unwrap();
    }
}

#[tokio::test]
async fn g10_a_joined_call_reenters_a_lock_that_another_locks_has_given_to_its_transaction() {
    let world = World::unused(Library::Sqlx).await;
    let mut connection = PgConnection::connect(&world.url).await.unwrap();

    // Only the second round takes its lock without the queue.
    for _ in 0..2 {
        let mut tx = connection.begin().await.unwrap();
        world.theirs.mutex("/a").until_commit(&mut tx).await.unwrap();
        joined(&world.ours, &mut tx).await.unwrap();
        tx.commit().await.unwrap();
    }
}

#[tokio::test]
async fn g01_a_joined_call_waits_for_a_lock_that_its_transaction_has_given_up() {
    let world = World::new(Library::Sqlx).await;
    let (mut connection, mut other) = (PgConnection::connect(&world.url).await.unwrap(), world.begin().await);
    let mut tx = connection.begin().await.unwrap();
    world.ours.mutex("/c").until_commit(&mut tx).await.unwrap();
    let mut savepoint = tx.begin().await.unwrap();
    world.ours.mutex("/a").until_commit(&mut savepoint).await.unwrap();
    savepoint.rollback().await.unwrap();
    lock(&world.theirs, "/a", &mut other).await;
    world.queued("/a", 0).await;
    let (called, ()) = tokio::join!(list(&world.ours, 0, &mut tx), async {
        world.queued("/a", 1).await;
        other.commit().await;
    });
    called.unwrap();
}

/// A release normally passes a lock to the next waiter of the process without asking the server. Only the server
/// knows that a transaction has taken the lock over.
#[tokio::test]
async fn g01_a_lock_with_at_least_is_not_passed_on_while_a_transaction_has_it() {
    let world = World::new(Library::Sqlx).await;
    let guard = world.ours.mutex("/a").wait(None).at_least(Duration::from_millis(1)).acquire().await.unwrap();
    let mut tx = world.begin().await;
    guard.run(Box::pin(lock(&world.ours, "/a", &mut tx))).await.unwrap();

    let waiter = tokio::spawn(world.ours.mutex("/a").acquire());
    world.queued("/a", 2).await;
    guard.release().await.unwrap();
    world.queued("/a", 1).await;
    assert!(!waiter.is_finished(), "the waiter and the transaction both hold the lock");

    tx.commit().await;
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[zk_lock(path = ["/a", "/b"], timeout = "1h", locks = locks, transactional)]
async fn timed(locks: &Locks, #[tx(join)] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn the_timeout_of_a_joined_list_does_not_limit_its_transaction() {
    let world = World::new(Library::Sqlx).await;
    let mut connection = PgConnection::connect(&world.url).await.unwrap();
    let mut tx = connection.begin().await.unwrap();
    world.ours.mutex("/a").timeout(Duration::from_hours(2)).until_commit(&mut tx).await.unwrap();
    let limit = || sqlx::query_scalar::<_, String>("SHOW statement_timeout");
    let before = limit().fetch_one(&mut *tx).await.unwrap();
    timed(&world.ours, &mut tx).await.unwrap();
    assert_eq!(limit().fetch_one(&mut *tx).await.unwrap(), before);
}
