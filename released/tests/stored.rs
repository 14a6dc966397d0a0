use std::path::Path;

use zklock_testkit::{Folder, ZooKeeper};

use crate::{
    counting::counter,
    support::{Outcome, mariadb, postgres, soon},
    versions::{CountUnder::FairLockAndFence, Service, new, old},
};

const ENSEMBLE: &str = "/_c_zklock_ensemble";

/// With the chroot, its path is longer than the column of the fence table, so that its row has a digest for a key.
fn long() -> String {
    "x".repeat(128)
}

#[tokio::test]
async fn what_old_processes_have_stored_is_taken_over() -> Outcome {
    // One of its own, so that it is the old code that makes the id of the ensemble.
    let zookeeper = ZooKeeper::start().await?;
    let url = zookeeper.url();
    let chroot = |name| format!("{url}/{name}/{}", "y".repeat(400));
    let folder = Folder::create("released")?;
    let sqlite = format!("sqlite:{}?mode=rwc", Path::new(folder.path()).join("stored.db").display());
    is_taken_over::<old::OnPostgres, new::OnPostgres>(&chroot("postgres"), &postgres().await?).await?;
    let ensemble = zookeeper.node(ENSEMBLE).await?.map(|node| (node.data, node.czxid));
    assert!(ensemble.is_some());
    is_taken_over::<old::OnMariaDb, new::OnMariaDb>(&chroot("mariadb"), &mariadb().await?).await?;
    is_taken_over::<old::OnSqlite, new::OnSqlite>(&chroot("sqlite"), &sqlite).await?;
    assert_eq!(zookeeper.node(ENSEMBLE).await?.map(|node| (node.data, node.czxid)), ensemble);
    // Without a chroot, paths have the names that they have in memory.
    is_adopted::<old::OnPostgres, new::OnPostgres>(&url, &postgres().await?).await?;
    is_adopted::<old::OnMariaDb, new::OnMariaDb>(&url, &mariadb().await?).await
}

async fn is_taken_over<Old: Service, New: Service>(locks: &str, database: &str) -> Outcome {
    const ROWS: &str = "SELECT count(*) FROM zklock_fence WHERE path NOT LIKE 'floor:%'";
    const DIGESTS: &str = "SELECT count(*) FROM zklock_fence WHERE path LIKE 'sha256:%'";
    const FLOORS: &str = "SELECT count(*) FROM zklock_fence WHERE path LIKE 'floor:%'";

    let old = counter::<Old>(locks, database).await?;
    for name in ["cleaned up", "kept", &long()] {
        soon("a count by the old one", old.count(FairLockAndFence, name)).await?;
    }
    assert_eq!(old.clean_fence().await?, 3);
    for name in ["kept", &long()] {
        soon("a count by the old one", old.count(FairLockAndFence, name)).await?;
    }
    let held = old.acquire(true).await?;
    let before = Old::token(&held);
    Old::release(held).await?;
    old.close().await;

    let new = New::open(locks, database, 1).await?;
    let held = new.acquire(true).await?;
    let after = New::token(&held);
    New::release(held).await?;
    assert_eq!(before.0, after.0, "another ensemble");
    assert!(before.1 < after.1, "{after:?} was granted after {before:?}");
    for name in ["kept", &long()] {
        soon("a count by the new one", new.count(FairLockAndFence, name)).await?;
    }
    assert_eq!(new.number(ROWS).await?, 2, "the old rows go on");
    assert_eq!(new.number(DIGESTS).await?, 1);
    soon("a count by the new one", new.count(FairLockAndFence, "cleaned up")).await?;
    assert_eq!((new.number(ROWS).await?, new.number(FLOORS).await?), (3, 1));
    assert_eq!(new.clean_fence().await?, 3);
    soon("a count by the new one", new.count(FairLockAndFence, "kept")).await?;
    assert_eq!(new.number("SELECT value FROM counter").await?, 9);
    new.close().await;
    Ok(())
}

/// The locks have moved from another place, and the rows with them.
async fn is_adopted<Old: Service, New: Service>(locks: &str, database: &str) -> Outcome {
    let old = counter::<Old>("memory:", database).await?;
    for name in ["one", "another"] {
        soon("a count by the old one", old.count(FairLockAndFence, name)).await?;
    }
    let new = New::open(locks, database, 1).await?;
    assert_eq!(new.count(FairLockAndFence, "one").await.unwrap_err().kind, "foreign fence");
    assert_eq!(new.adopt_fence().await?, 2);
    soon("a count by the new one", new.count(FairLockAndFence, "one")).await?;
    assert_eq!(old.count(FairLockAndFence, "another").await.unwrap_err().kind, "foreign fence");
    // Also on a path that had no row.
    assert_eq!(old.count(FairLockAndFence, "third").await.unwrap_err().kind, "fenced");
    assert_eq!(new.number("SELECT value FROM counter").await?, 3);
    old.close().await;
    new.close().await;
    Ok(())
}
