//! Tests on each store that the write of a record is a compare-and-set.

use super::*;
use crate::Locks;

const SOON: Duration = Duration::from_secs(30);

/// The records of three runs, in the order of their starts.
const RUNS: [i64; 3] = [1_000_000_000_000_010_000, 1_000_000_000_001_010_000, 1_000_000_000_002_010_000];

#[tokio::test]
async fn a_stale_write_changes_no_record_in_memory() {
    check_stale_writes("memory:").await;
}

#[cfg(feature = "sqlite")]
#[tokio::test]
async fn a_stale_write_changes_no_record_on_sqlite() {
    let folder = zklock_testkit::Folder::create("records").unwrap();
    let file = folder.path().join("shop.db");
    std::fs::write(&file, "").unwrap();
    check_stale_writes(&format!("sqlite:{}", file.display())).await;
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_stale_write_changes_no_record_on_postgres() {
    let server = zklock_testkit::Postgres::shared().await.unwrap();
    check_stale_writes(&server.create_database("records").await.unwrap()).await;
}

#[cfg(feature = "mysql")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_stale_write_changes_no_record_on_mariadb() {
    let server = zklock_testkit::MariaDb::shared().await.unwrap();
    check_stale_writes(&server.create_database("records").await.unwrap()).await;
}

#[cfg(feature = "redis")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_stale_write_changes_no_record_on_redis() {
    let server = zklock_testkit::Redis::shared().await.unwrap();
    let url = server.new_database();
    server.backdate(&url).unwrap();
    check_stale_writes(&url).await;
}

#[cfg(feature = "zookeeper")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_stale_write_changes_no_record_on_zookeeper() {
    let server = zklock_testkit::ZooKeeper::shared().await.unwrap();
    let chroot = server.chroot("records").await.unwrap();
    check_stale_writes(&chroot.url()).await;
}

/// The first write may have committed only locally. PostgreSQL waits for a synchronous standby only in a
/// transaction that has written.
#[cfg(feature = "postgres")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_repeated_write_creates_a_new_row_version_on_postgres() {
    let server = zklock_testkit::Postgres::shared().await.unwrap();
    let url = server.create_database("records").await.unwrap();
    let locks = Locks::builder(&url).connect_timeout(SOON).await.unwrap();

    let mut writers = Vec::new();
    for _ in 0..2 {
        assert_eq!(write(&locks, Record::RESET, RUNS[0]).await, RUNS[0]);
        writers.push(server.sql(&url, "SELECT xmin FROM zklock_permits").await.unwrap());
    }
    assert_ne!(writers[0], writers[1]);
}

/// Checks that neither a run nor a reset replaces a record that it has not read.
async fn check_stale_writes(url: &str) {
    let locks = Locks::builder(url).connect_timeout(SOON).await.unwrap();
    let [first, second, third] = RUNS;
    assert_eq!(write(&locks, Record::RESET, first).await, first);
    assert_eq!(write(&locks, first, second).await, second);

    for (from, to) in [(Record::RESET, third), (first, third), (first, Record::RESET)] {
        assert_eq!(write(&locks, from, to).await, second, "from {from} to {to}");
    }

    assert_eq!(write(&locks, second, Record::RESET).await, Record::RESET);
    locks.close().await;
}

/// Asks the store to change the record, and returns the record that is stored afterwards.
async fn write(locks: &Locks, from: i64, to: i64) -> i64 {
    let request = JobRequest {
        path: LockPath::new("/job").unwrap(),
        change: Some(Change { from, to }),
        wait_until: Tick::now() + SOON,
        outlasts_queue: false,
        is_holder: true,
        call: Weak::new(),
    };
    locks.store().job(request).await.unwrap().stored.unwrap()
}
