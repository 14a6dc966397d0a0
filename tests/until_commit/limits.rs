//! The time limits of a transaction with several locks.

use crate::{
    libraries::Library,
    world::{LONG, Store, World, lock},
};

#[tokio::test]
async fn g06_a_default_timeout_does_not_shorten_the_limit_of_an_earlier_lock() {
    const LIMIT: &str = "current_setting('statement_timeout')";
    for store in [Store::Postgres, Store::ZooKeeper] {
        let world = World::new(store, Library::Diesel).await;
        let mut tx = world.begin().await;
        world.ours.mutex("/a").timeout(LONG * 3).until_commit(&mut tx).await.unwrap();
        lock(&world.ours, "/b", &mut tx).await;
        assert_eq!(tx.value(LIMIT).await, "15min");
        world.ours.mutex("/c").timeout(LONG * 2).until_commit(&mut tx).await.unwrap();
        assert_eq!(tx.value(LIMIT).await, "10min");
        tx.commit().await;
        lock(&world.ours, "/b", &mut tx).await;
        assert_eq!(tx.value(LIMIT).await, "5min");
    }
}
