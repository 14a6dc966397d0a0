//! Tests that each server can be started, paused, killed, restarted and shared.

use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;
use zklock_testkit::{Error, MariaDb, Mode, Postgres, Shutdown, ZooKeeper, expire_session, wait_until};

const ENOUGH: Duration = Duration::from_secs(30);
/// How long to wait before concluding that an event does not happen.
const A_WHILE: Duration = Duration::from_millis(300);

#[tokio::test]
async fn zookeeper_can_be_killed_wiped_and_paused() -> Result<(), Error> {
    let zookeeper = ZooKeeper::start().await?;
    assert_eq!(zookeeper.mode().await?, Mode::Standalone);
    zookeeper.create_node("/kept", b"safe").await?;
    let port = zookeeper.port();

    zookeeper.kill()?;
    assert!(TcpStream::connect(zookeeper.connect_string()).await.is_err());
    zookeeper.restart().await?;

    assert_eq!(zookeeper.port(), port);
    let node = zookeeper.node("/kept").await?.expect("the node is still there");
    assert_eq!((node.data.as_slice(), node.ephemeral_owner, node.children), (b"safe".as_slice(), 0, 0));
    assert_eq!(zookeeper.children("/").await?, ["kept", "zookeeper"]);
    assert!(!zookeeper.delete_node_while("/kept", "/missing").await?);
    assert!(!zookeeper.delete_node_while("/missing", "/kept").await?);
    zookeeper.create_node("/goes", b"").await?;
    assert!(zookeeper.delete_node_while("/goes", "/kept").await?);
    assert_eq!(zookeeper.children("/").await?, ["kept", "zookeeper"]);
    assert!(zookeeper.delete_node("/kept").await?);
    assert!(!zookeeper.delete_node("/kept").await?);
    assert!(zookeeper.metric("zk_packets_received").await? > 0);

    zookeeper.create_node("/gone", b"").await?;
    zookeeper.wipe().await?;
    assert_eq!(zookeeper.node("/gone").await?, None);

    zookeeper.pause()?;
    // The kernel still accepts connections for a paused server, as it does for one that hangs.
    TcpStream::connect(zookeeper.connect_string()).await.expect("a connection to a paused server");
    assert!(timeout(A_WHILE, zookeeper.children("/")).await.is_err());
    zookeeper.resume()?;
    assert_eq!(timeout(ENOUGH, zookeeper.children("/")).await.expect("an answer")?, ["zookeeper"]);
    Ok(())
}

#[tokio::test]
async fn zookeeper_applies_its_settings() -> Result<(), Error> {
    let zookeeper = ZooKeeper::builder()
        .tick_time(Duration::from_millis(400))
        .min_session_timeout(Duration::from_millis(600))
        .max_session_timeout(Duration::from_secs(5))
        .max_client_connections(7)
        .jute_max_buffer(4_000)
        .extended_types(true)
        .fsync(true)
        .start()
        .await?;
    let conf = zookeeper.word("conf").await?;
    for line in ["tickTime=400", "minSessionTimeout=600", "maxSessionTimeout=5000", "maxClientCnxns=7"] {
        assert!(conf.contains(line), "{line} in {conf}");
    }
    let environment = zookeeper.word("envi").await?;
    assert!(environment.contains("zookeeper"), "{environment}");
    // This request exceeds `jute_max_buffer`, so the server closes the connection.
    assert!(zookeeper.create_node("/large", &[0; 10_000]).await.is_err());
    zookeeper.create_node("/small", &[0; 1_000]).await
}

#[tokio::test]
async fn ending_a_session_needs_its_password() -> Result<(), Error> {
    let zookeeper = ZooKeeper::shared().await?;
    let error = expire_session(zookeeper.connect_string(), 0x1234, &[7; 16]).await.unwrap_err();
    assert!(error.to_string().contains("no such session"), "{error}");
    Ok(())
}

#[tokio::test]
async fn postgres_keeps_what_was_committed_and_comes_back() -> Result<(), Error> {
    let postgres = Postgres::start().await?;
    let url = postgres.create_database("shop").await?;
    postgres.sql(&url, "CREATE TABLE orders AS SELECT 42 AS id").await?;

    // A busy backend process does not notice that the postmaster has died, so `restart` must kill
    // it too.
    let busy = tokio::process::Command::new("psql")
        .args([&url, "-c", "SELECT count(*) FROM generate_series(1, 1000000000000)"])
        .stderr(std::process::Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("psql");
    let running = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE '%generate_series(1, 10%' \
                   AND pid <> pg_backend_pid()";
    wait_until(ENOUGH, "the long query to run", async || {
        postgres.sql(&url, running).await.is_ok_and(|count| count == "1")
    })
    .await?;
    postgres.restart().await?;
    drop(busy);

    assert_eq!(postgres.sql(&url, "SELECT id FROM orders").await?, "42");
    assert_eq!(postgres.sql(&url, running).await?, "0");
    Ok(())
}

#[tokio::test]
async fn postgres_is_shut_down_and_comes_back() -> Result<(), Error> {
    let postgres = Postgres::start().await?;
    let url = postgres.create_database("shop").await?;
    postgres.sql(&url, "CREATE TABLE orders (id int)").await?;
    for (shutdown, orders) in [(Shutdown::Fast, "1"), (Shutdown::Immediate, "2")] {
        postgres.sql(&url, "INSERT INTO orders VALUES (1)").await?;
        postgres.restart_after(shutdown).await?;
        assert_eq!(postgres.sql(&url, "SELECT count(*) FROM orders").await?, orders, "{shutdown:?}");
    }
    Ok(())
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_killed_postgres_leaves_no_shared_memory() -> Result<(), Error> {
    let postgres = Postgres::start().await?;
    let process = postgres.process_id().expect("a running server").to_string();
    let read = |path: &str| std::fs::read_to_string(path).expect(path);
    let mappings = read(&format!("/proc/{process}/maps"));
    assert!(!mappings.contains("/dev/shm/PostgreSQL"), "{mappings}");

    // The fifth column is the process that created the segment.
    let is_ours = |segment: &str| segment.split_whitespace().nth(4) == Some(&process);
    let segments = || read("/proc/sysvipc/shm").lines().filter(|segment| is_ours(segment)).count();
    let before = segments();
    postgres.kill()?;
    wait_until(ENOUGH, "the kernel to remove the segment", async || segments() < before).await
}

#[tokio::test]
async fn postgres_applies_its_settings_and_can_be_paused() -> Result<(), Error> {
    let postgres =
        Postgres::builder().max_connections(17).fsync(true).setting("lock_timeout", "3s").start().await?;
    let settings = "SELECT current_setting('max_connections') || current_setting('fsync') \
                    || current_setting('lock_timeout')";
    assert_eq!(postgres.sql(&postgres.url(), settings).await?, "17on3s");

    let url = postgres.url();
    postgres.pause()?;
    assert!(timeout(A_WHILE, postgres.sql(&url, "SELECT 1")).await.is_err());
    postgres.resume()?;
    assert_eq!(timeout(ENOUGH, postgres.sql(&url, "SELECT 1")).await.expect("an answer")?, "1");
    Ok(())
}

#[tokio::test]
async fn mariadb_can_be_restarted_and_paused() -> Result<(), Error> {
    let mariadb = MariaDb::builder().fsync(true).option("--lock-wait-timeout=3").start().await?;
    let url = mariadb.create_database("shop").await?;
    mariadb.sql(&url, "CREATE TABLE orders AS SELECT 42 AS id").await?;
    mariadb.restart().await?;
    assert_eq!(mariadb.sql(&url, "SELECT id, @@lock_wait_timeout FROM orders").await?, "42\t3");

    let url = mariadb.url();
    mariadb.pause()?;
    assert!(timeout(A_WHILE, mariadb.sql(&url, "SELECT 1")).await.is_err());
    mariadb.resume()?;
    assert_eq!(timeout(ENOUGH, mariadb.sql(&url, "SELECT 1")).await.expect("an answer")?, "1");
    Ok(())
}

#[tokio::test]
async fn a_failed_statement_returns_the_servers_message() -> Result<(), Error> {
    let postgres = Postgres::shared().await?;
    let error = postgres.sql(&postgres.url(), "SELECT nonsense").await.unwrap_err();
    assert!(error.to_string().contains("nonsense"), "{error}");
    let mariadb = MariaDb::shared().await?;
    let error = mariadb.sql(&mariadb.url(), "SELECT nonsense").await.unwrap_err();
    assert!(error.to_string().contains("nonsense"), "{error}");
    Ok(())
}

/// MariaDB deletes the temporary tables of other servers that use the same folder, so each server
/// needs its own.
#[tokio::test(flavor = "multi_thread")]
async fn several_servers_start_at_once() -> Result<(), Error> {
    let (one, other) = tokio::try_join!(MariaDb::start(), MariaDb::start())?;
    for mariadb in [one, other] {
        let folder = mariadb.sql(&mariadb.url(), "SELECT @@tmpdir, @@datadir").await?;
        let (temporary, data) = folder.split_once('\t').expect("two folders");
        assert!(data.starts_with(temporary), "{temporary} is its own, beside {data}");
    }
    let (postgres, other) = tokio::try_join!(Postgres::start(), Postgres::start())?;
    assert_ne!(postgres.port(), other.port());
    let (zookeeper, other) = tokio::try_join!(ZooKeeper::start(), ZooKeeper::start())?;
    assert_ne!(zookeeper.port(), other.port());
    Ok(())
}

/// Each test has its own runtime, so a shared server must keep working after the runtime that
/// started it is gone.
#[test]
fn shared_servers_outlive_the_runtime_that_started_them() {
    let seen = [1, 2].map(|_| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let zookeeper = ZooKeeper::shared().await.unwrap();
            let chroot = zookeeper.chroot("mine").await.unwrap();
            assert!(chroot.url().starts_with(&format!("{}/mine-", zookeeper.url())));
            assert!(zookeeper.node(chroot.path()).await.unwrap().is_some());
            let postgres = Postgres::shared().await.unwrap();
            let mariadb = MariaDb::shared().await.unwrap();
            let url = postgres.create_database("mine").await.unwrap();
            assert_eq!(postgres.sql(&url, "SELECT 1").await.unwrap(), "1");
            let url = mariadb.create_database("mine").await.unwrap();
            assert_eq!(mariadb.sql(&url, "SELECT 1").await.unwrap(), "1");
            (chroot, zookeeper.process_id(), postgres.process_id(), mariadb.process_id())
        })
    });
    assert_ne!(seen[0].0, seen[1].0, "each test has its own node");
    assert_eq!(seen[0].1, seen[1].1);
    assert_eq!(seen[0].2, seen[1].2);
    assert_eq!(seen[0].3, seen[1].3);
}

/// The futures must be `Send`, so that a test can start servers from a task on a multi-threaded
/// runtime.
#[test]
fn futures_can_be_sent() {
    fn is_send<T: Send>(_: T) {}
    is_send(ZooKeeper::start());
    is_send(ZooKeeper::shared());
    is_send(Postgres::start());
    is_send(MariaDb::start());
    is_send(async {
        let zookeeper = ZooKeeper::shared().await.unwrap();
        let _ = zookeeper.chroot("x").await;
        let _ = zookeeper.children("/").await;
        let _ = Postgres::shared().await.unwrap().create_database("x").await;
    });
}
