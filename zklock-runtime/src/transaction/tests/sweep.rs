//! Tests for the sweep of the fence table. They use real lock stores, because a sweep asks the
//! store which locks are in use.

use std::sync::Arc;

use super::{
    database::TestDatabase,
    lab::{FENCED, Lab, soon},
    on_each_database,
};
use crate::{
    LockDatabase, Locks,
    background::clock::Tick,
    call::{
        acquire::{LockRequest, Via, Written},
        transactional::{acquire, begin::begin},
    },
    error::Error,
    handle::guard::Guard,
    hold::{Hold, Lease},
    kind::Kind,
    options::LockOptions,
    path::LockPath,
    transaction::{Isolation, TxSpec, body::source::Origin, fence::BATCH, pool::tables::TABLE},
};

on_each_database!(
    g02_a_sweep_refuses_stale_holders_and_no_live_one,
    a_transaction_starts_a_sweep_of_many_batches,
    rows_of_locks_in_memory_are_not_swept,
    a_joined_call_starts_a_sweep,
);

async fn open<DB: TestDatabase + LockDatabase>(lab: &Lab<DB>) -> Locks {
    soon(Locks::database(lab.beside.clone()).connect()).await.unwrap()
}

async fn lock(locks: &Locks, path: &str) -> Guard {
    soon(locks.mutex(path).timeout(None).acquire()).await.unwrap()
}

async fn commit<DB: TestDatabase>(lab: &Lab<DB>, hold: &Arc<Hold>) -> Result<(), Error> {
    let options = LockOptions { kind: hold.kind(), timeout: None, wait: None, function: "tests::body" };
    soon(lab.begin(&Hold::nested(hold, options)).await?.commit()).await
}

/// Commits a transaction under `path`, and returns the key of the fence row that it leaves.
async fn pass<DB: TestDatabase>(lab: &Lab<DB>, locks: &Locks, path: &str) -> String {
    let guard = lock(locks, path).await;
    commit(lab, guard.hold()).await.unwrap();
    let key = guard.hold().fence_key();
    soon(guard.release()).await.unwrap();
    key
}

async fn run<DB: TestDatabase>(lab: &Lab<DB>, text: impl Into<String>) {
    DB::run(&mut lab.beside.acquire().await.unwrap(), text.into().leak()).await.unwrap();
}

async fn age_all_rows<DB: TestDatabase>(lab: &Lab<DB>) {
    let long_ago = if DB::IN_PROCESS { "0" } else { "'2001-01-01'" };
    run(lab, format!("UPDATE zklock_fence SET updated_at = {long_ago}")).await;
}

async fn sweep<DB: TestDatabase>(lab: &Lab<DB>, locks: &Locks) {
    *lab.states.of(&lab.pool).next_fence_sweep.lock() = Some(Tick::now());
    soon(lab.states.of(&lab.pool).sweep_if_due(&lab.pool, locks.store()).unwrap()).await.unwrap();
}

async fn has_row<DB: TestDatabase>(lab: &Lab<DB>, key: &str) -> bool {
    DB::read_row(&mut lab.beside.acquire().await.unwrap(), TABLE, key).await.unwrap().is_some()
}

async fn g02_a_sweep_refuses_stale_holders_and_no_live_one<DB: TestDatabase + LockDatabase>() {
    let lab = Lab::<DB>::new().await;
    let (locks, other) = (open(&lab).await, open(&lab).await);
    refuses_only_stale_holders(lab, locks, other).await;
}

async fn refuses_only_stale_holders<DB: TestDatabase>(lab: Lab<DB>, locks: Locks, other: Locks) {
    let (written, unwritten) = (lock(&other, "/written").await, lock(&other, "/unwritten").await);
    commit(&lab, written.hold()).await.unwrap();
    pass(&lab, &locks, "/it's-old").await;
    age_all_rows(&lab).await;
    pass(&lab, &locks, "/young").await;
    sweep(&lab, &locks).await;
    assert!(!has_row(&lab, "/it's-old").await && has_row(&lab, "/young").await);
    commit(&lab, written.hold()).await.unwrap();
    commit(&lab, unwritten.hold()).await.unwrap();
    let (stale, _) = lab.granted("/it's-old", None, written.fencing_token().ensemble(), Lease::unlimited());
    assert!(matches!(commit(&lab, &stale).await, Err(Error::Fenced { .. })));
    pass(&lab, &locks, "/it's-old").await;
    lab.assert_clean(1000).await;
}

async fn a_transaction_starts_a_sweep_of_many_batches<DB: TestDatabase + LockDatabase>() {
    let lab = Lab::<DB>::new().await;
    let locks = open(&lab).await;
    pass(&lab, &locks, "/z").await;
    let ids: Vec<_> = (1..=2 * BATCH).map(|id| format!("({id}, 0)")).collect();
    run(&lab, format!("INSERT INTO t VALUES {}", ids.join(", "))).await;
    let copy = "INSERT INTO zklock_fence (path, ensemble, token, attempt, writer) \
                SELECT CONCAT('/', id), ensemble, token, attempt, writer FROM t, zklock_fence WHERE path = '/z'";
    run(&lab, copy).await;
    age_all_rows(&lab).await;
    *locks.databases().pool_states().of(&lab.pool).next_fence_sweep.lock() = Some(Tick::now());
    let mut call = soon(acquire(request(&locks, "/new"), Via::Queue)).await.unwrap();
    let tx = begin(&mut call, FENCED, Origin::Pool(lab.pool.clone()), None).await.unwrap();
    tx.commit().await.unwrap();
    // `/z` is the last key, so the sweep has finished once its row is gone.
    super::lab::until(|| async { !has_row(&lab, "/z").await }).await;
    let left = locks.clean_fence(&lab.pool, std::time::Duration::from_hours(1)).await;
    assert_eq!(left.unwrap(), 0);
}

fn request(locks: &Locks, path: &str) -> LockRequest {
    let options = LockOptions { kind: Kind::Fair, timeout: None, wait: None, function: "tests::body" };
    let paths = LockPath::new(path).unwrap().into();
    LockRequest { locks: locks.clone(), paths, options, written: Written::default() }
}

async fn a_joined_call_starts_a_sweep<DB: TestDatabase + LockDatabase>() {
    let lab = Lab::<DB>::new().await;
    let locks = open(&lab).await;
    pass(&lab, &locks, "/old").await;
    age_all_rows(&lab).await;
    *locks.databases().pool_states().of(&lab.beside).next_fence_sweep.lock() = Some(Tick::now());

    // The outer call writes no fence row, and so starts no sweep of its own.
    let unfenced = TxSpec { isolation: Some(Isolation::ReadCommitted), unfenced: true, requires_new: false };
    let mut outer_call = soon(acquire(request(&locks, "/outer"), Via::Queue)).await.unwrap();
    let mut outer = begin(&mut outer_call, unfenced, Origin::Pool(lab.beside.clone()), None).await.unwrap();
    let body = async {
        let mut call = acquire(request(&locks, "/new"), Via::Join).await?;
        begin::<DB>(&mut call, FENCED, Origin::Outer(outer.connection()?), None).await?.commit().await
    };
    let joined = outer_call.guard.supervise_in(outer_call.frame.clone(), body).await;
    assert!(matches!(joined, Ok(Ok(()))));
    outer.commit().await.unwrap();
    super::lab::until(|| async { !has_row(&lab, "/old").await }).await;
}

/// In-memory locks cannot see the holders in other processes, so a sweep could fence out a live
/// holder.
async fn rows_of_locks_in_memory_are_not_swept<DB: TestDatabase>() {
    let (lab, locks) = (Lab::<DB>::new().await, Locks::memory());
    pass(&lab, &locks, "/a").await;
    age_all_rows(&lab).await;
    sweep(&lab, &locks).await;
    assert!(has_row(&lab, "/a").await);
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn calls_work_without_the_privilege_to_sweep() {
    let lab = Lab::<sqlx::Postgres>::new().await;
    let locks = open(&lab).await;
    pass(&lab, &locks, "/a").await;
    age_all_rows(&lab).await;
    run(&lab, "REVOKE DELETE ON zklock_fence FROM app").await;
    sweep(&lab, &locks).await;
    assert!(has_row(&lab, "/a").await);
    pass(&lab, &locks, "/b").await;
    lab.assert_clean(1000).await;
}

#[cfg(feature = "mysql")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_sweep_on_mariadb_also_deletes_unlocked_path_rows() {
    let lab = Lab::<sqlx::MySql>::new().await;
    let locks = open(&lab).await;
    pass(&lab, &locks, "/old").await;
    age_all_rows(&lab).await;
    pass(&lab, &locks, "/young").await;
    let many: Vec<_> = (0..BATCH).map(|id| format!("('/{id}')")).collect();
    run(
        &lab,
        format!("INSERT INTO zklock_path VALUES ('/locked'), ('/old'), ('/young'), {}", many.join(", ")),
    )
    .await;
    let mut holder = lab.beside.begin().await.unwrap();
    sqlx::MySql::run(&mut holder, "SELECT 1 FROM zklock_path WHERE path = '/locked' FOR UPDATE")
        .await
        .unwrap();
    sweep(&lab, &locks).await;
    let left = sqlx::query_scalar::<_, Vec<u8>>("SELECT path FROM zklock_path ORDER BY path");
    assert_eq!(left.fetch_all(&lab.beside).await.unwrap(), [&b"/locked"[..], b"/young"]);
}

#[cfg(all(feature = "sqlite", feature = "zookeeper"))]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn on_zookeeper_rows_stay_while_an_older_session_lives() {
    // Use a dedicated server, because the sweep considers every session on it.
    let server = zklock_testkit::ZooKeeper::builder().extended_types(false).start().await.unwrap();
    let lab = Lab::<sqlx::Sqlite>::new().await;
    let older = Locks::connect(&server.url()).await.unwrap();
    let long = lock(&older, "/long").await;
    let key = pass(&lab, &older, "/old").await;
    age_all_rows(&lab).await;
    let locks = Locks::connect(&server.url()).await.unwrap();
    sweep(&lab, &locks).await;
    assert!(has_row(&lab, &key).await);
    commit(&lab, long.hold()).await.unwrap();
    drop(long);
    older.close().await;
    super::lab::until(|| async {
        sweep(&lab, &locks).await;
        !has_row(&lab, &key).await
    })
    .await;
    pass(&lab, &locks, "/old").await;
}

#[cfg(feature = "zookeeper")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_sweep_is_skipped_if_zookeeper_locks_may_outlive_sessions() {
    let locks = Locks::connect(&zklock_testkit::ZooKeeper::shared().await.unwrap().url()).await.unwrap();
    assert!(soon(locks.store().in_use()).await.is_none());
}

#[cfg(feature = "zookeeper")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_sweep_is_skipped_once_the_session_markers_at_the_root_are_lost() {
    const ID: &str = "/_c_zklock_ensemble";
    let server = zklock_testkit::ZooKeeper::builder().extended_types(false).start().await.unwrap();
    let url = format!("{}/shop", server.url());
    let older = Locks::connect(&url).await.unwrap();
    assert!(soon(older.store().in_use()).await.is_some());

    for marker in server.children(ID).await.unwrap() {
        server.delete_node(&format!("{ID}/{marker}")).await.unwrap();
    }
    server.delete_node(ID).await.unwrap();
    let _neighbour = Locks::connect(&server.url()).await.unwrap();

    for locks in [older, Locks::connect(&url).await.unwrap()] {
        assert!(soon(locks.store().in_use()).await.is_none());
    }
}

#[cfg(all(feature = "sqlite", feature = "redis"))]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g02_a_sweep_refuses_no_live_holder_on_redis() {
    let url = zklock_testkit::Redis::shared().await.unwrap().new_database();
    let open = async || Locks::builder(&url).connect().await.unwrap();
    refuses_only_stale_holders(Lab::<sqlx::Sqlite>::new().await, open().await, open().await).await;
}
