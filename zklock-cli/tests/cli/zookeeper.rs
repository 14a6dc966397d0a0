//! The causes that the commands name on ZooKeeper.

use zklock::{
    Locks,
    sqlx::{self, SqliteConnection, SqlitePool},
    zk_lock,
};
use zklock_testkit::{Ensemble, ZooKeeper, wait_until};

use crate::support::{DEADLINE, Site, Store, finish};

/// Repeats `zklock ARGS` until it fails with `cause`. On a busy machine, the probe that looks for the
/// cause can time out.
async fn expect_cause(site: &Site, args: &str, cause: &str) {
    let names_cause = async || {
        let finished = finish(site.zklock(args)).await;
        println!("{finished:?}");
        (finished.stdout + &finished.stderr).contains(cause)
    };
    wait_until(DEADLINE, cause, names_cause).await.unwrap();
}

#[tokio::test]
async fn a_connection_limit_and_an_unknown_name_are_named() {
    let server = ZooKeeper::builder().max_client_connections(1).start().await.unwrap();
    let mut site = Site::new(Store::Sqlite).await;
    site.url = server.url();
    let _only = site.locks().await;
    for args in ["ls", "doctor"] {
        expect_cause(&site, args, "maxClientCnxns").await;
    }
    // This name is too long for DNS, so the lookup fails without asking a name server.
    expect_cause(&site, &format!("ls --url zk://{}.invalid", "a".repeat(64)), "cannot be resolved").await;
}

#[tokio::test]
async fn doctor_names_the_cost_of_an_election_local_sessions_and_a_lost_quorum() {
    let settings = ZooKeeper::builder().config_line("syncLimit=40").config_line("localSessionsEnabled=true");
    let ensemble = Ensemble::start_with(2, &settings).await.unwrap();
    let mut site = Site::new(Store::Sqlite).await;
    site.url = ensemble.url();
    expect_cause(&site, "doctor", "`session_timeout` of 60s").await;
    expect_cause(&site, "doctor", "localSessionsUpgradingEnabled").await;
    ensemble.member(ensemble.leader().await.unwrap()).kill().unwrap();
    expect_cause(&site, "doctor", "lost its quorum").await;
}

#[tokio::test]
async fn missing_permissions_are_reported() {
    let (server, mut site) = (ZooKeeper::shared().await.unwrap(), Site::new(Store::Sqlite).await);
    let chroot = server.chroot("permissions").await.unwrap();
    site.url = chroot.url();
    let _held = site.locks().await.mutex("/job").timeout(None).acquire().await.unwrap();
    let private = format!("{}/private", chroot.path());
    server.create_node(&private, b"").await.unwrap();
    server.set_permissions(&private, "a").await.unwrap();
    let listed = finish(site.zklock("ls")).await.expect_code(0);
    assert!(listed.stdout.contains("/job") && listed.stderr.contains("skipped /private"), "{listed:?}");

    let before = server.children(chroot.path()).await.unwrap();
    for (permissions, missing) in [("rwda", "CREATE"), ("rwca", "DELETE")] {
        server.set_permissions(chroot.path(), permissions).await.unwrap();
        // A service may still have these permissions further down, so the exit code reports no failure.
        let report = finish(site.zklock("doctor")).await.expect_code(0).stdout;
        assert!(report.contains(&format!("the {missing} permission")), "{report}");
    }
    assert_eq!(server.children(chroot.path()).await.unwrap(), before);
}

#[tokio::test]
async fn doctor_fails_if_no_acl_permits_a_lock() {
    let (server, mut site) = (ZooKeeper::shared().await.unwrap(), Site::new(Store::Sqlite).await);
    let chroot = server.chroot("acl").await.unwrap();
    site.url = format!("{}?acl=open", chroot.url());
    let orders = format!("{}/orders", chroot.path());
    server.create_node(&orders, b"").await.unwrap();
    server.set_permissions(chroot.path(), "ra").await.unwrap();
    finish(site.zklock("doctor")).await.expect_code(0);
    server.set_permissions(&orders, "ra").await.unwrap();
    let report = finish(site.zklock("doctor")).await.expect_code(1).stdout;
    assert!(report.contains("no lock can be taken") && report.contains("CREATE"), "{report}");
}

#[tokio::test]
async fn doctor_fails_for_an_empty_chroot_that_it_may_not_use() {
    let (server, mut site) = (ZooKeeper::shared().await.unwrap(), Site::new(Store::Sqlite).await);
    let chroot = server.chroot("closed").await.unwrap();
    site.url = chroot.url();
    server.set_permissions(chroot.path(), "a").await.unwrap();
    let report = finish(site.zklock("doctor")).await.expect_code(1).stdout;
    assert!(report.contains("no lock can be taken"), "{report}");
    // This fails if the trial has deleted the node.
    server.set_permissions(chroot.path(), "rwcda").await.unwrap();
}

#[tokio::test]
async fn doctor_accepts_a_chroot_that_it_may_not_list() {
    let (server, mut site) = (ZooKeeper::shared().await.unwrap(), Site::new(Store::Sqlite).await);
    let chroot = server.chroot("unlisted").await.unwrap();
    site.url = format!("{}?acl=open", chroot.url());
    finish(site.run("", "true")).await.expect_code(0);
    server.create_node(&format!("{}/orders", chroot.path()), b"").await.unwrap();
    server.set_permissions(chroot.path(), "a").await.unwrap();
    finish(site.zklock("run /orders/1 -- true")).await.expect_code(0);
    let report = finish(site.zklock("doctor")).await.expect_code(0).stdout;
    assert!(report.contains("a trial lock failed"), "{report}");
}

#[zk_lock(path = "/orders/1", locks = locks, transactional)]
async fn pay(locks: &Locks, #[tx] _tx: &mut SqliteConnection) -> Result<(), zklock::Error> {
    Ok(())
}

#[tokio::test]
async fn a_restored_ensemble_is_named() {
    let site = Site::new(Store::ZooKeeper).await;
    let database = format!("sqlite:{}?mode=rwc", site.file("data.db").display());
    let pool = SqlitePool::connect(&database).await.unwrap();
    let builder = Locks::builder(&site.url).pool(pool.clone()).connect_timeout(DEADLINE);
    let locks = builder.default_timeout(None).await.unwrap();
    pay(&locks).await.unwrap();
    let doctor = format!("doctor --database {database}");
    finish(site.zklock(&doctor)).await.expect_code(0);
    // After a restore, the fence rows are ahead of the server's transaction ids.
    let ahead = "UPDATE zklock_fence SET token = x'0000010000000000000000000000' WHERE path LIKE '/%'";
    sqlx::query(ahead).execute(&pool).await.unwrap();
    let report = finish(site.zklock(&doctor)).await.expect_code(1).stdout;
    assert!(report.contains("restored from a backup"), "{report}");
}

#[tokio::test]
async fn a_chroot_whose_id_differs_from_the_root_is_named() {
    const ROOT_ID: &str = "/_c_zklock_ensemble";
    let server = ZooKeeper::start().await.unwrap();
    let mut site = Site::new(Store::Sqlite).await;
    site.url = format!("{}/shop", server.url());
    let database = format!("sqlite:{}?mode=rwc", site.file("data.db").display());
    let builder = Locks::builder(&site.url).pool(SqlitePool::connect(&database).await.unwrap());
    let locks = builder.connect_timeout(DEADLINE).default_timeout(None).await.unwrap();
    pay(&locks).await.unwrap();
    let doctor =
        async || finish(site.zklock(&format!("doctor --database {database}"))).await.expect_code(0).stdout;
    assert!(!doctor().await.contains("ensemble-id"));

    locks.close().await;
    server.shell(&format!("set {ROOT_ID} 00000000-0000-4000-8000-000000000001")).await.unwrap();
    assert!(doctor().await.contains("ensemble-id"));
}
