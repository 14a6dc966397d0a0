//! Today's code continues from the fence rows and ZooKeeper nodes that a release has stored.

use zklock_testkit::{Folder, ZooKeeper};

use crate::{
    counting::counter,
    dump::{Dump, Servers},
    support::{Outcome, mariadb, postgres, soon, sqlite},
    versions::{CountUnder::FairLockAndFence, Service, new},
};

const ENSEMBLE: &str = "/_c_zklock_ensemble";

/// Returns a name whose path, including the chroot, does not fit the fence table's key column. The
/// fence row of that path is therefore stored under a digest.
fn long() -> String {
    "x".repeat(128)
}

fn long_chroot(zookeeper: &ZooKeeper, name: &str) -> String {
    format!("{}/{name}/{}", zookeeper.url(), "y".repeat(400))
}

macro_rules! test {
    ($version:ident, $zklock:ident, $refusal:literal) => {
        mod $version {
            use crate::versions::$version::{OnMariaDb, OnPostgres, OnSqlite};

            #[tokio::test]
            async fn what_the_release_has_stored_is_taken_over() -> super::Outcome {
                super::all_is_taken_over::<OnPostgres, OnMariaDb, OnSqlite>($refusal).await
            }
        }
    };
}

#[cfg(feature = "all-releases")]
test!(v6e8f078, zklock_6e8f078, "fenced");
linked_releases!(test, "foreign fence");

#[tokio::test]
async fn g14_the_dumps_of_6e8f078_are_taken_over() -> Outcome {
    async fn check<New: Service>(name: &str, database: &str) -> Outcome {
        let zookeeper = ZooKeeper::start().await?;
        let locks = &long_chroot(&zookeeper, name);
        let servers = Servers { locks, database, zookeeper: Some(&zookeeper) };
        let last_token = Dump::of("6e8f078", name).restore(&servers).await?;
        continue_from_rows::<New>(locks, database, last_token).await
    }

    let folder = Folder::create("released")?;
    check::<new::OnPostgres>("postgres", &postgres().await?).await?;
    check::<new::OnMariaDb>("mariadb", &mariadb().await?).await?;
    check::<new::OnSqlite>("sqlite", &sqlite(&folder)).await
}

#[cfg(feature = "all-releases")]
#[tokio::test]
#[ignore = "writes to dev/released/dumps"]
async fn write_missing_dumps() -> Outcome {
    use crate::versions::v6e8f078 as old;

    async fn write<Old: Service>(name: &str, database: &str) -> Outcome {
        let zookeeper = ZooKeeper::start().await?;
        let locks = &long_chroot(&zookeeper, name);
        let last_token = store_rows::<Old>(locks, database).await?;
        let servers = Servers { locks, database, zookeeper: Some(&zookeeper) };
        Dump::of("6e8f078", name).write(&servers, &last_token).await
    }

    let folder = Folder::create("released")?;
    write::<old::OnPostgres>("postgres", &postgres().await?).await?;
    write::<old::OnMariaDb>("mariadb", &mariadb().await?).await?;
    write::<old::OnSqlite>("sqlite", &sqlite(&folder)).await
}

/// `refusal` is the kind of error with which the release reports a floor that an adoption has closed.
async fn all_is_taken_over<OldPostgres: Service, OldMariaDb: Service, OldSqlite: Service>(
    refusal: &str,
) -> Outcome {
    // Start a new server, so that the old code creates the ensemble id.
    let zookeeper = ZooKeeper::start().await?;
    let url = zookeeper.url();
    let chroot = |name| long_chroot(&zookeeper, name);
    let folder = Folder::create("released")?;
    is_taken_over::<OldPostgres, new::OnPostgres>(&chroot("postgres"), &postgres().await?).await?;
    let ensemble = zookeeper.node(ENSEMBLE).await?.map(|node| (node.data, node.czxid));
    assert!(ensemble.is_some());
    is_taken_over::<OldMariaDb, new::OnMariaDb>(&chroot("mariadb"), &mariadb().await?).await?;
    is_taken_over::<OldSqlite, new::OnSqlite>(&chroot("sqlite"), &sqlite(&folder)).await?;
    assert_eq!(zookeeper.node(ENSEMBLE).await?.map(|node| (node.data, node.czxid)), ensemble);
    // Use no chroot here, so that a path has the same fence row on ZooKeeper as in memory.
    is_adopted::<OldPostgres, new::OnPostgres>(&url, &postgres().await?, refusal).await?;
    is_adopted::<OldMariaDb, new::OnMariaDb>(&url, &mariadb().await?, refusal).await
}

async fn is_taken_over<Old: Service, New: Service>(locks: &str, database: &str) -> Outcome {
    let last_token = store_rows::<Old>(locks, database).await?;
    continue_from_rows::<New>(locks, database, last_token).await
}

/// Leaves a floor, a plain fence row and a row with a digest. Returns the last token.
async fn store_rows<Old: Service>(locks: &str, database: &str) -> Outcome<(String, String)> {
    let old = counter::<Old>(locks, database).await?;
    for name in ["cleaned up", "kept", &long()] {
        soon("a count by the old version", old.count(FairLockAndFence, name)).await?;
    }
    assert_eq!(old.clean_fence().await?, 3);
    for name in ["kept", &long()] {
        soon("a count by the old version", old.count(FairLockAndFence, name)).await?;
    }
    let held = old.acquire(true).await?;
    let before = Old::token(&held);
    Old::release(held).await?;
    old.close().await;
    Ok(before)
}

async fn continue_from_rows<New: Service>(locks: &str, database: &str, before: (String, String)) -> Outcome {
    const ROWS: &str = "SELECT count(*) FROM zklock_fence WHERE path NOT LIKE 'floor:%'";
    const DIGESTS: &str = "SELECT count(*) FROM zklock_fence WHERE path LIKE 'sha256:%'";
    const FLOORS: &str = "SELECT count(*) FROM zklock_fence WHERE path LIKE 'floor:%'";

    let new = New::open(locks, database, 1).await?;
    assert_eq!((new.number(ROWS).await?, new.number(FLOORS).await?), (2, 1), "the old rows are missing");

    let held = new.acquire(true).await?;
    let after = New::token(&held);
    New::release(held).await?;
    assert_eq!(before.0, after.0, "the ensembles differ");
    assert!(before.1 < after.1, "{after:?} was granted after {before:?}");
    for name in ["kept", &long()] {
        soon("a count by the new version", new.count(FairLockAndFence, name)).await?;
    }
    assert_eq!(new.number(ROWS).await?, 2, "the old rows are reused");
    assert_eq!(new.number(DIGESTS).await?, 1);
    soon("a count by the new version", new.count(FairLockAndFence, "cleaned up")).await?;
    assert_eq!((new.number(ROWS).await?, new.number(FLOORS).await?), (3, 1));
    assert_eq!(new.clean_fence().await?, 3);
    soon("a count by the new version", new.count(FairLockAndFence, "kept")).await?;
    assert_eq!(new.number("SELECT value FROM counter").await?, 9);
    new.close().await;
    Ok(())
}

/// The old version locked in memory. The new version locks in `locks` and adopts the fence rows,
/// after which the fence must refuse the old version.
async fn is_adopted<Old: Service, New: Service>(locks: &str, database: &str, refusal: &str) -> Outcome {
    let old = counter::<Old>("memory:", database).await?;
    for name in ["one", "another"] {
        soon("a count by the old version", old.count(FairLockAndFence, name)).await?;
    }
    let new = New::open(locks, database, 1).await?;
    assert_eq!(new.count(FairLockAndFence, "one").await.unwrap_err().kind, "foreign fence");
    assert_eq!(new.adopt_fence().await?, 2);
    soon("a count by the new version", new.count(FairLockAndFence, "one")).await?;
    assert_eq!(old.count(FairLockAndFence, "another").await.unwrap_err().kind, "foreign fence");
    // The fence also refuses the old version on a path that had no row.
    assert_eq!(old.count(FairLockAndFence, "third").await.unwrap_err().kind, refusal);
    assert_eq!(new.number("SELECT value FROM counter").await?, 3);
    old.close().await;
    new.close().await;
    Ok(())
}
