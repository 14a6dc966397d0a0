//! Real ZooKeeper, PostgreSQL, MariaDB, MySQL and Redis servers for tests, with fault injection.
//!
//! This crate starts servers as child processes, so that a test can pause, kill or wipe them. A
//! [`Proxy`] sits between a server and the code under test and can delay traffic or lose one
//! particular message. The `torture` test combines these tools to run zklock under random faults.
//! Nothing else in the crate depends on zklock, so it works for any code that uses these servers.
//! Set `default-features = false` to leave zklock out.
//!
//! | To | Use |
//! |---|---|
//! | share a server between all tests of a process | [`ZooKeeper::shared`], [`Postgres::shared`], [`MariaDb::shared`] |
//! | isolate a test on a shared server | [`ZooKeeper::chroot`], [`Postgres::create_database`], [`MariaDb::create_database`] |
//! | start a server that the test may pause, kill or wipe | [`ZooKeeper::start`], [`Postgres::start`], [`MariaDb::start`] |
//! | test elections, replication lag and partitions | [`Ensemble::start`] |
//! | switch a database over to another server | [`MySqlGroup::start`], [`Patroni::start`], [`Haproxy::start`] |
//! | put a connection pooler in front of PostgreSQL | [`PgBouncer::shared`], [`PgBouncer::start`], [`Pgpool::start`] |
//! | start a server that requires TLS and a password | [`SecuredZooKeeper::start`], [`SecuredPostgres::start`] |
//! | lose a reply, a request or a connection | [`Proxy`] |
//! | expire a session | [`ZooKeeper::expire_session`] |
//! | inspect the data on a server | [`ZooKeeper::node`], [`ZooKeeper::children`], [`Postgres::sql`], [`MariaDb::sql`] |
//! | pause or kill a process that the test started | [`send_signal`] |
//! | cancel a future at every await point | [`drop_fuzz`] |
//! | create files that are removed with the test process | [`Folder::create`] |
//! | wait for an event instead of sleeping | [`wait_until`], [`Rule::fired`] |
//!
//! # Requirements
//!
//! The crate compiles on Linux, macOS and Windows, and [`Folder`] works on all three.
//!
//! The servers run on Linux only. They must be installed, but need not be running: `apt-get
//! install libzookeeper-java default-jre-headless postgresql pgbouncer pgpool2 mariadb-server
//! redis-server`. For ZooKeeper, you can instead set `ZOOKEEPER_HOME` to an unpacked release.
//!
//! A missing server causes an error that explains how to install it; the test is not skipped. Debian
//! does not package [`MySql`], so the tests that need it are ignored unless you ask for them.
//!
//! Set these variables to use servers that are already running, for example in containers. Tests
//! that pause, kill or configure a server then fail with an explanation.
//!
//! | Variable | Example |
//! |---|---|
//! | `ZKLOCK_TEST_ZOOKEEPER` | `127.0.0.1:2181` |
//! | `ZKLOCK_TEST_POSTGRES` | `postgres://postgres@127.0.0.1:5432/postgres` |
//! | `ZKLOCK_TEST_MARIADB` | `mysql://root@127.0.0.1:3306/mysql` |
//!
//! # Cleanup
//!
//! Each server listens on a reserved port of 127.0.0.1 and stores its data under one temporary
//! folder. A server is killed when its handle is dropped. When the test process ends, even by
//! SIGKILL, a watchdog process kills the remaining servers and removes the folder. Several test
//! processes can run at the same time without disturbing each other.
//!
//! # Example
//!
//! ```
//! use zklock_testkit::{Error, Op, Proxy, ZooKeeper};
//!
//! # // Run as a test by the reader, and as a program here.
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Error> {
//! // In a test: #[tokio::test] async fn ...() -> Result<(), Error> {
//! let zookeeper = ZooKeeper::shared().await?;
//! let chroot = zookeeper.chroot("orders").await?;
//! let proxy = Proxy::start(zookeeper.connect_string()).await?;
//!
//! let lost = proxy.swallow_reply(Op::Create, 1);
//! let url = proxy.url(&chroot.url()); // give it to the code under test, let it take a lock, then:
//! # drop((lost, url));
//! // lost.fired().await?;
//! let queue = zookeeper.children(&format!("{}/42", chroot.path())).await?;
//! assert!(queue.is_empty(), "no node is left over");
//! # Ok(())
//! # }
//! ```

mod certificates;
mod drop_fuzz;
mod ensemble;
mod error;
mod port;
mod proxy;
mod random;
mod redis;
mod secured;
mod server;
mod signal;
mod sql;
mod system;
#[cfg(feature = "torture")]
pub mod torture;
mod wait;
mod zookeeper;

pub use self::certificates::Certificates;
pub use self::drop_fuzz::{DropFuzzed, DropMoment, drop_fuzz};
pub use self::ensemble::{Ensemble, ServerLink};
pub use self::error::Error;
pub use self::proxy::{Direction, Op, Proxy, Request, Rule};
pub use self::redis::{Redis, RedisCluster, RedisSentinel};
pub use self::secured::{SECURED_PASSWORD, SecuredPostgres, SecuredZooKeeper};
pub use self::server::Folder;
pub use self::signal::send as send_signal;
pub use self::sql::{
    Haproxy, MariaDb, MariaDbBuilder, MySql, MySqlGroup, Patroni, PgBouncer, Pgpool, Postgres,
    PostgresBuilder, Shutdown,
};
pub use self::system::Signal;
pub use self::wait::{until_answered, wait_until};
pub use self::zookeeper::{Chroot, Curator, Mode, Node, ZooKeeper, ZooKeeperBuilder, expire_session};
