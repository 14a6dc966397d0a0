//! The limits on the time and on the advisory locks of a transaction.

use zklock::{Error, Locks};
use zklock_fixtures::{libraries::Library, log};

use crate::world::{LONG, World, lock, try_lock};

#[tokio::test]
async fn g06_a_default_timeout_does_not_shorten_the_limit_of_an_earlier_lock() {
    const LIMIT: &str = "current_setting('statement_timeout')";
    let world = World::new(Library::Diesel).await;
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

#[tokio::test]
async fn a_default_timeout_is_reported_if_it_applies_and_nobody_chose_it() {
    log::start();
    let world = World::new(Library::Sqlx).await;
    lock(&world.ours, "/default/chosen", &mut world.begin().await).await;

    let locks = Locks::builder(&world.url).await.unwrap();
    let mut tx = world.begin().await;
    locks.mutex("/default/written").timeout(LONG).until_commit(&mut tx).await.unwrap();
    lock(&locks, "/default/second", &mut tx).await;
    assert_eq!(log::lines_with(&["/default/"]), [""; 0]);

    for path in ["/default/a", "/default/b"] {
        lock(&locks, path, &mut world.begin().await).await;
    }
    assert_eq!(log::count(&["/default/", "`default_timeout`"]), 1);
}

#[tokio::test]
async fn g04_a_transaction_holds_250_paths_and_no_more() {
    let world = World::new(Library::Sqlx).await;
    let paths: Vec<_> = (0..=250).map(|number| format!("/rows/{number:03}")).collect();
    let list = |paths: &[String]| world.ours.all(paths.iter().map(String::as_str));
    let assert_refused = |error: Error| {
        assert_eq!(error.kind(), "config", "{error}");
        for part in ["at most 250 paths", "251", "`#[zklock::transactional]`"] {
            assert!(error.to_string().contains(part), "{error}");
        }
    };

    let (mut tx, mut other) = (world.begin().await, world.begin().await);
    assert_refused(list(&paths).until_commit(&mut tx).await.unwrap_err());

    for length in [250, 1] {
        for part in paths[..250].chunks(length) {
            list(part).until_commit(&mut tx).await.unwrap();
        }
        assert_refused(list(&paths[250..]).until_commit(&mut tx).await.unwrap_err());

        // Only the advisory lock of a path can exclude a plain guard.
        for path in [&paths[0], &paths[249]] {
            assert!(world.is_taken(path).await, "{path}");
            lock(&world.ours, path, &mut tx).await;
        }
        tx.commit().await;
    }
    assert!(try_lock(world.theirs.mutex(paths[249].as_str()), &mut other).await.is_some());
}
