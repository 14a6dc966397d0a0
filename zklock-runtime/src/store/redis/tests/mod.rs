//! Tests the store on Redis.

mod batch;

use super::*;
use crate::store::queue::tests::revival;

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_a_removal_spares_a_session_that_has_revived() {
    let server = zklock_testkit::Redis::shared().await.unwrap();
    let url = server.new_database();
    server.backdate(&url).unwrap();

    let address = Arc::new(address::parse(&url).unwrap());
    let lease = Duration::from_mins(1);
    let store = Redis { address, lease, connect_until: Tick::NEVER, last_cause: LastCause::default() };
    revival::spares_a_session_that_has_revived(store).await;
}

#[cfg(feature = "sqlx")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn the_paths_in_use_are_read_in_pages_and_each_is_listed_once() {
    use tokio::task::JoinSet;

    use crate::Locks;

    let server = zklock_testkit::Redis::start(&[]).await.unwrap();
    server.backdate(&server.url()).unwrap();
    let lease = Duration::from_mins(1);
    let builder = Locks::builder(&server.url()).session_timeout(lease);
    let locks = builder.default_timeout(None).default_wait(None).await.unwrap();
    // Many of these paths are prefixes of others, and the readers of `/0` fill more than a page.
    let mut expected: Vec<_> = (0..2500).map(|id| format!("/{id}")).collect();
    let readers: JoinSet<_> = (0..600).map(|_| locks.read("/0").acquire()).collect();
    let holders: JoinSet<_> = expected[1..].iter().map(|path| locks.mutex(path.clone()).acquire()).collect();
    let (readers, holders) = (readers.join_all().await, holders.join_all().await);
    assert!(readers.iter().all(Result::is_ok) && holders.iter().all(Result::is_ok));

    let address = Arc::new(address::parse(&server.url()).unwrap());
    let mut connection = Connection::open(&address, lease).await.unwrap();
    let page: Vec<String> = connection.run_admin(Uuid::nil(), ("paths", "/0")).await.unwrap();
    assert_eq!(page.len(), 1000);
    expected.sort();
    assert_eq!(connection.paths().await, Some(expected));
}
