//! Tests several demo processes that share an SQLite file, or ZooKeeper and a database server.
#![allow(missing_docs)]

mod process;

use std::time::{Duration, Instant};

use process::{Demo, SOON, demo, get, post, program, run_to_exit, send, until};
use zklock_testkit::{Folder, MariaDb, Postgres, Signal, ZooKeeper};

/// Processes that are started with no options except `--port` find the same default database.
#[tokio::test]
#[cfg_attr(windows, ignore = "Windows has no signals")]
async fn processes_with_default_options_share_orders_and_locks() {
    let folder = Folder::create("beside").unwrap();
    // The default database is stored next to the executable, so the test runs a private copy of the
    // executable.
    let copy = folder.path().join("two_ports");
    std::fs::copy(env!("CARGO_BIN_EXE_two_ports"), &copy).unwrap();
    let start = || Demo::run(1, program(&copy, ["--port", "0"]));
    let (mut one, mut other, mut dying) = tokio::join!(start(), start(), start());

    let first = tokio::spawn(post(one.ports[0], "/orders/42/pay?ms=1000"));
    until(one.ports[0], "holds").await;
    assert_eq!(post(other.ports[0], "/orders/42/pay").await, (200, r#"{"id":42,"paid":200}"#.into()));
    assert_eq!(first.await.unwrap(), (200, r#"{"id":42,"paid":100}"#.into()));

    let held = tokio::spawn(send("POST", dying.ports[0], "/orders/42/pay?ms=60000"));
    until(dying.ports[0], "holds").await;
    assert_eq!(post(other.ports[0], "/orders/42/pay-or-leave").await.0, 423);
    assert_eq!(dying.end(Signal::Kill).await, None);
    assert_eq!(post(other.ports[0], "/orders/42/pay").await, (200, r#"{"id":42,"paid":300}"#.into()));
    assert_eq!(held.await.unwrap(), None);
    for demo in [&mut one, &mut other] {
        assert_eq!(demo.end(Signal::Terminate).await, Some(0));
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "the test servers need Linux")]
async fn the_scripted_demo_passes_on_postgres_alone() {
    let database = postgres_database().await;
    let drive = demo(["--port", "0,0", "--drive", "--database", &database]);
    let (code, stdout, stderr) = run_to_exit(drive).await;
    assert_eq!((code, &*stderr), (Some(0), ""), "{stdout}");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "the test servers need Linux")]
async fn the_scripted_demo_passes_on_zookeeper_and_postgres() {
    run_scripted_demo_on_zookeeper(&postgres_database().await).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "the test servers need Linux")]
async fn the_scripted_demo_passes_on_zookeeper_and_mariadb() {
    let database = MariaDb::start().await.unwrap();
    run_scripted_demo_on_zookeeper(&database.url()).await;
}

async fn run_scripted_demo_on_zookeeper(database: &str) {
    let server = ZooKeeper::shared().await.expect("a server");
    let locks = server.chroot("demo").await.expect("a chroot").url();
    let drive = demo(["--port", "0,0", "--drive", "--url", &locks, "--database", database]);
    let (code, stdout, stderr) = run_to_exit(drive).await;
    assert_eq!((code, &*stderr), (Some(0), ""), "{stdout}");
}

/// The stores change as in the table of the demo's README, and then back again.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "the test servers need Linux")]
async fn the_lock_store_can_change_between_runs() {
    let zookeeper = ZooKeeper::shared().await.unwrap();
    let (root, chroot) = (zookeeper.url(), zookeeper.chroot("moved").await.unwrap());
    let folder = Folder::create("moved").unwrap();
    let sqlite = format!("sqlite:{}", folder.path().join("orders.db").display());
    let mariadb = MariaDb::shared().await.unwrap().create_database("moved").await.unwrap();
    for database in [sqlite, postgres_database().await, mariadb] {
        let stores = [None, Some(&*root), Some(&*chroot.url()), Some("memory:"), None, Some(&*root)]
            .map(|store| store.map(str::to_owned));
        for (store, paid) in stores.iter().zip((100..).step_by(100)) {
            let store = store.iter().flat_map(|url| ["--url", url]);
            let mut demo =
                Demo::start(1, ["--port", "0", "--database", &database].into_iter().chain(store)).await;
            let receipt = format!(r#"{{"id":42,"paid":{paid}}}"#);
            assert_eq!(post(demo.ports[0], "/orders/42/pay").await, (200, receipt), "{database}");
            assert_eq!(demo.end(Signal::Terminate).await, Some(0));
        }
    }
}

/// The ZooKeeper session timeout is longer than the test, so the waiter can only get the lock if
/// `close` releases it.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "the test servers need Linux")]
async fn a_waiter_takes_over_when_the_holder_shuts_down() {
    let locks = ZooKeeper::builder().min_session_timeout(4 * SOON).max_session_timeout(4 * SOON);
    let (locks, database) = (locks.start().await.unwrap(), postgres_database().await);
    let (mut holder, mut waiter) = start_two(&locks.url(), &database).await;

    // The `holder` process gets the lock during its shutdown, and its body would outlast the
    // shutdown.
    let first = tokio::spawn(post(waiter.ports[0], "/orders/42/pay?ms=2000"));
    until(waiter.ports[0], "holds").await;
    let held = tokio::spawn(post(holder.ports[0], "/orders/42/pay?ms=60000"));
    until(holder.ports[0], "waits").await;
    assert_eq!(holder.end(Signal::Terminate).await, Some(0));

    assert_eq!(first.await.unwrap(), (200, r#"{"id":42,"paid":100}"#.into()));
    assert_eq!(post(waiter.ports[0], "/orders/42/pay").await, (200, r#"{"id":42,"paid":200}"#.into()));
    // The shutdown cancels the call (503), unless the call's own `timeout` expires first (504).
    let (status, answer) = held.await.unwrap();
    assert!([503, 504].contains(&status), "{status}: {answer}");
    assert_eq!(waiter.end(Signal::Terminate).await, Some(0));
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "the test servers need Linux")]
async fn a_waiter_takes_over_when_the_holder_is_killed() {
    const SESSION: Duration = Duration::from_secs(5);
    let locks = ZooKeeper::builder().max_session_timeout(SESSION);
    let (locks, database) = (locks.start().await.unwrap(), postgres_database().await);
    let (mut holder, mut waiter) = start_two(&locks.url(), &database).await;

    let held = tokio::spawn(send("POST", holder.ports[0], "/orders/42/pay?ms=60000"));
    until(holder.ports[0], "holds").await;
    let paid = tokio::spawn(post(waiter.ports[0], "/orders/42/pay"));
    until(waiter.ports[0], "waits").await;
    let killed = Instant::now();
    assert_eq!(holder.end(Signal::Kill).await, None);

    assert_eq!(paid.await.unwrap(), (200, r#"{"id":42,"paid":100}"#.into()));
    assert!(killed.elapsed() < SESSION + Duration::from_secs(25), "{:?}", killed.elapsed());
    assert_eq!(held.await.unwrap(), None);
    assert_eq!(get(waiter.ports[0], "/orders/42").await.1, r#"{"id":42,"paid":100}"#);
    assert_eq!(waiter.end(Signal::Terminate).await, Some(0));
}

async fn start_two(locks: &str, database: &str) -> (Demo, Demo) {
    let args = ["--port", "0", "--url", locks, "--database", database];
    tokio::join!(Demo::start(1, args), Demo::start(1, args))
}

async fn postgres_database() -> String {
    Postgres::shared().await.expect("a server").create_database("two_ports").await.expect("a database")
}
