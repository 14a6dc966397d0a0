//! A ZooKeeper server for tests.
//!
//! `install` locates ZooKeeper and Java, `builder` writes the configuration, and `server` runs the
//! process. Tests inspect the server independently of the code under test, through the four-letter
//! commands in `words` and the minimal client in `wire`. `chroot` isolates tests on a shared
//! server. `expire` ends another client's session, and `counter` edits the transaction log to
//! advance a sequence counter. `curator` and `shell` run two Java clients.

mod builder;
mod chroot;
mod counter;
mod curator;
mod expire;
mod install;
mod node;
mod server;
mod shell;
mod wire;
mod words;

use std::env;
use std::time::Duration;

use tokio::sync::OnceCell;

pub use self::builder::ZooKeeperBuilder;
pub use self::chroot::Chroot;
pub use self::curator::Curator;
pub use self::expire::expire_session;
pub use self::node::Node;
pub(crate) use self::server::Server;
use self::wire::Session;
pub use self::words::Mode;
use crate::error::Error;
use crate::port::Port;
use crate::random::random;
use crate::server::Process;

/// The environment variable that holds the `host:port` of an external server.
const EXTERNAL_SERVER: &str = "ZKLOCK_TEST_ZOOKEEPER";

/// The time limit for a server to start. On a busy machine, the JVM alone may need several seconds.
const START_DEADLINE: Duration = Duration::from_mins(1);

/// A ZooKeeper server for tests.
///
/// The server is a child process on a free port of 127.0.0.1, with its data in a temporary folder.
/// It is killed and its data is removed when this value is dropped, or when the test process ends
/// for any reason.
///
/// The server comes from the Debian or Ubuntu package (`apt-get install libzookeeper-java`), or
/// from the unpacked release at `ZOOKEEPER_HOME`. Set `ZKLOCK_TEST_ZOOKEEPER=host:port` to use an
/// external server instead. Pausing, killing or wiping an external server fails with
/// [`Error::NotOurs`].
///
/// No method depends on the runtime that started the server, so the value can move between
/// runtimes.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), zklock_testkit::Error> {
/// use zklock_testkit::ZooKeeper;
///
/// let zookeeper = ZooKeeper::start().await?;
/// assert!(zookeeper.url().starts_with("zk://127.0.0.1:"));
///
/// zookeeper.kill()?;
/// zookeeper.restart().await?; // the same port, the same data
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct ZooKeeper {
    address: String,
    // `None` for an external server.
    server: Option<Server>,
}

impl ZooKeeper {
    /// Starts a server with the default settings and waits until it serves clients. This takes well
    /// under a second on an idle machine.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotInstalled`] with installation instructions, or [`Error::Start`] with the
    /// server's log.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future kills the server.
    pub async fn start() -> Result<Self, Error> {
        Self::builder().start().await
    }

    /// Returns a builder for a server with custom settings.
    pub fn builder() -> ZooKeeperBuilder {
        ZooKeeperBuilder::default()
    }

    /// Returns the server that all tests of this process share. The first call starts it, and it
    /// runs until the process ends. Give each test its own root node with [`chroot`](Self::chroot).
    ///
    /// A test that pauses, kills or wipes a server must start its own.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), zklock_testkit::Error> {
    /// let chroot = zklock_testkit::ZooKeeper::shared().await?.chroot("orders").await?;
    /// println!("{}", chroot.url()); // zk://127.0.0.1:23456/orders-1f3a...
    /// # Ok(())
    /// # }
    /// ```
    pub async fn shared() -> Result<&'static Self, Error> {
        // Statics are never dropped, so the watchdog kills this server. The server does not depend
        // on a runtime, so tests with separate runtimes can share it.
        static SHARED: OnceCell<ZooKeeper> = OnceCell::const_new();
        SHARED.get_or_try_init(Self::start).await
    }

    async fn start_with(settings: &ZooKeeperBuilder) -> Result<Self, Error> {
        if let Some(address) = env::var(EXTERNAL_SERVER).ok().filter(|address| !address.is_empty()) {
            let given = Self { address, server: None };
            given.mode().await?;
            return Ok(given);
        }
        let mut attempts = 0;
        loop {
            attempts += 1;
            let server = Server::spawn(settings, Port::claim()?, None, &[])?;
            match server.serves(START_DEADLINE).await {
                Ok(()) => {
                    let address = format!("127.0.0.1:{}", server.port());
                    return Ok(Self { address, server: Some(server) });
                }
                // An unrelated process took the port first, so retry with another port.
                Err(Error::Start { log, .. }) if attempts < 5 && log.contains("Address already in use") => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Wraps a server that was started as a member of an ensemble.
    pub(crate) fn member(server: Server) -> Self {
        Self { address: format!("127.0.0.1:{}", server.port()), server: Some(server) }
    }

    /// Returns the address for a ZooKeeper client, such as `127.0.0.1:23456`.
    pub fn connect_string(&self) -> &str {
        &self.address
    }

    /// Returns the URL for zklock, such as `zk://127.0.0.1:23456`.
    pub fn url(&self) -> String {
        format!("zk://{}", self.address)
    }

    /// Returns the port that clients connect to.
    ///
    /// # Panics
    ///
    /// Panics if `ZKLOCK_TEST_ZOOKEEPER` is set but contains no port.
    pub fn port(&self) -> u16 {
        let port = self.address.rsplit(':').next().and_then(|port| port.parse().ok());
        port.unwrap_or_else(|| panic!("{EXTERNAL_SERVER} must be host:port, not '{}'", self.address))
    }

    /// Returns the server's process id, or `None` if the server is external or not running.
    pub fn process_id(&self) -> Option<u32> {
        self.server.as_ref().and_then(|server| server.process().id())
    }

    /// Creates the node `/<name>-<random>` for the exclusive use of one test.
    pub async fn chroot(&self, name: &str) -> Result<Chroot, Error> {
        let path = format!("/{name}-{:016x}", random());
        self.create_node(&path, b"").await?;
        Ok(Chroot::new(&self.address, path))
    }

    /// Suspends the server with SIGSTOP. Connections stay open, but get no replies.
    pub fn pause(&self) -> Result<(), Error> {
        self.process()?.pause()
    }

    /// Resumes a paused server with SIGCONT.
    pub fn resume(&self) -> Result<(), Error> {
        self.process()?.resume()
    }

    /// Kills the server with SIGKILL and returns once it is gone.
    pub fn kill(&self) -> Result<(), Error> {
        self.process()?.kill()
    }

    /// Kills the server if it is running, restarts it with the same port and data, and waits until
    /// it serves clients. Sessions survive if their clients reconnect in time.
    ///
    /// A member of an ensemble needs a quorum to serve. If other members are down, start them first
    /// with [`start_again`](Self::start_again).
    pub async fn restart(&self) -> Result<(), Error> {
        self.kill()?;
        self.start_again()?;
        self.wait_until_serving().await
    }

    /// Restarts a killed server, without waiting until it serves clients.
    pub fn start_again(&self) -> Result<(), Error> {
        self.process()?.start()
    }

    /// Waits for at most a minute until the server serves clients.
    pub async fn wait_until_serving(&self) -> Result<(), Error> {
        self.server()?.serves(START_DEADLINE).await
    }

    /// Kills the server, deletes all its data and restarts it on the same port. All sessions are
    /// gone, and transaction ids start again from the beginning.
    pub async fn wipe(&self) -> Result<(), Error> {
        self.kill()?;
        self.server()?.wipe()?;
        self.restart().await
    }

    /// Deletes the data of a server that is not running.
    pub(crate) fn wipe_data(&self) -> Result<(), Error> {
        self.server()?.wipe()
    }

    /// Sends a four-letter command, such as `srvr`, `stat`, `mntr`, `cons`, `dump` or `wchp`, and
    /// returns the reply.
    pub async fn word(&self, word: &str) -> Result<String, Error> {
        let asked = words::ask(&self.address, word).await;
        asked.map_err(Error::io(format!("asking ZooKeeper at {} for `{word}`", self.address)))
    }

    /// Returns the server's current role.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Answer`] if the server is not serving clients, because it is starting or
    /// has lost its quorum.
    pub async fn mode(&self) -> Result<Mode, Error> {
        let answer = self.word("srvr").await?;
        Mode::from_srvr(&answer)
            .ok_or_else(|| Error::Answer { asked: format!("`srvr` at {}", self.address), answer })
    }

    /// Returns a metric from the `mntr` command by name.
    ///
    /// For example, `zk_packets_received` counts requests, while `zk_num_alive_connections`,
    /// `zk_ephemerals_count`, `zk_znode_count` and `zk_watch_count` are current totals.
    pub async fn metric(&self, name: &str) -> Result<u64, Error> {
        let answer = self.word("mntr").await?;
        answer
            .lines()
            .filter_map(|line| line.split_once('\t'))
            .find(|(found, _)| *found == name)
            // Some metrics have a fractional part, which is discarded.
            .and_then(|(_, value)| value.trim().split('.').next()?.parse().ok())
            .ok_or_else(|| Error::Answer { asked: format!("`mntr` for {name} at {}", self.address), answer })
    }

    /// Returns the sorted names of a node's children, or an empty list if the node does not exist.
    pub async fn children(&self, path: &str) -> Result<Vec<String>, Error> {
        self.ask(async |session| session.children(path).await).await
    }

    /// Reads a node from the server. Returns `None` if the node does not exist.
    pub async fn node(&self, path: &str) -> Result<Option<Node>, Error> {
        self.ask(async |session| session.node(path).await).await
    }

    /// Creates a persistent node. Its parent must exist.
    pub async fn create_node(&self, path: &str, data: &[u8]) -> Result<(), Error> {
        self.ask(async |session| session.create(path, data).await).await
    }

    /// Gives all clients exactly the `permissions` on a node. They are letters of `rwcda`, as in
    /// `zkCli.sh`, and cannot be changed again without `a`.
    pub async fn set_permissions(&self, path: &str, permissions: &str) -> Result<(), Error> {
        self.ask(async |session| session.set_permissions(path, permissions).await).await
    }

    /// Deletes a node regardless of its owner, as an operator might. Returns `false` if the node
    /// did not exist.
    pub async fn delete_node(&self, path: &str) -> Result<bool, Error> {
        self.ask(async |session| session.delete(path).await).await
    }

    /// Atomically deletes the node at `path` if the node `other` exists. Returns `false` if either
    /// node did not exist.
    ///
    /// If `other` is the predecessor in a queue, this removes a waiter without the risk that the
    /// waiter has just become the holder.
    pub async fn delete_node_while(&self, path: &str, other: &str) -> Result<bool, Error> {
        self.ask(async |session| session.delete_while(path, other).await).await
    }

    /// Runs `question` in a short-lived session that is independent of the code under test.
    async fn ask<T>(
        &self,
        question: impl AsyncFnOnce(&mut Session) -> std::io::Result<T>,
    ) -> Result<T, Error> {
        let asked = async {
            let mut session = Session::open(&self.address).await?;
            let answer = question(&mut session).await;
            session.close().await?;
            answer
        };
        asked.await.map_err(Error::io(format!("asking ZooKeeper at {}", self.address)))
    }

    fn process(&self) -> Result<&Process, Error> {
        self.server().map(Server::process)
    }

    fn server(&self) -> Result<&Server, Error> {
        self.server.as_ref().ok_or(Error::NotOurs { server: "ZooKeeper", variable: EXTERNAL_SERVER })
    }
}
