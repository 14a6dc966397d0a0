//! Requests have a bounded size, and nothing is lost between them.

use std::time::Duration;

use zklock::{Guard, Locks, LostReason};
use zklock_testkit::{Direction, Proxy};

use crate::{
    store::{Store, at, on},
    support::{Outcome, soon},
};

async fn hold_many(locks: &Locks, count: u32) -> Outcome<Vec<Guard>> {
    let tasks: Vec<_> =
        (0..count).map(|item| tokio::spawn(locks.mutex(format!("/{item}")).acquire())).collect();
    let mut guards = Vec::new();
    for task in tasks {
        guards.push(task.await??);
    }
    Ok(guards)
}

on!(g07_a_deleted_entry_is_noticed_beyond_the_first_page_of_a_reconciliation: postgres, mariadb, sqlite, redis);
async fn g07_a_deleted_entry_is_noticed_beyond_the_first_page_of_a_reconciliation(store: Store) -> Outcome {
    let locks = at(&store.url).await?;
    let others = hold_many(&locks, 1200).await?;
    let last = locks.mutex("/last").acquire().await?;
    if let Some(server) = store.as_redis() {
        server.command("ZREMRANGEBYLEX zklock:line [/last +")?;
    } else {
        store.sql("DELETE FROM zklock_line WHERE path = '/last'").await?;
    }
    assert_eq!(soon("the loss", last.lost()).await, LostReason::NodeGone);
    assert!(others.iter().all(Guard::is_held));
    Ok(())
}

#[tokio::test]
async fn g15_a_try_does_not_overtake_the_release_of_its_path() -> Outcome {
    let store = Store::redis().await?;
    let proxy = Proxy::start(&store.url).await?;
    let locks = at(&proxy.url(&store.url)).await?;
    let guards = hold_many(&locks, 1200).await?;
    let last = locks.mutex("/last").acquire().await?;
    proxy.delay(Duration::from_millis(30), Direction::ToClient);
    drop((guards, last));
    // On a busy machine the reply may come too late, but it must never say that the lock is taken.
    assert!(!matches!(locks.mutex("/last").try_acquire().await, Ok(None)));
    Ok(())
}
