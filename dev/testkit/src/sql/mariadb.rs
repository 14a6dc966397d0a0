use std::env;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio::sync::OnceCell;

use super::client;
use super::postgres::with_database;
use crate::error::Error;
use crate::port::Port;
use crate::random::random;
use crate::server::{Folder, Launch, Process, find_program};
use crate::server::{Server, port_was_taken};
use crate::system::{self, Signal};

/// The environment variable that holds the URL of an external server.
pub(super) const EXTERNAL_SERVER: &str = "ZKLOCK_TEST_MARIADB";

const MISSING: Error = Error::NotInstalled {
    what: "MariaDB",
    how: "`apt-get install mariadb-server`, or set MARIADB_BIN to the folder that holds `mariadbd`, \
          `mariadb-install-db` and `mariadb`, or set ZKLOCK_TEST_MARIADB=mysql://.. to use an \
          external server",
};

/// A MariaDB server for tests.
///
/// The server is a child process on a free port of 127.0.0.1, with its data in a temporary folder.
/// It is killed and its data is removed when this value is dropped, or when the test process ends
/// for any reason.
///
/// The executables are searched for in `MARIADB_BIN`, then in `PATH` and `/usr/sbin`. Set
/// `ZKLOCK_TEST_MARIADB=mysql://..` to use an external server instead. Pausing or killing an
/// external server fails with [`Error::NotOurs`].
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), zklock_testkit::Error> {
/// use zklock_testkit::MariaDb;
///
/// let mariadb = MariaDb::start().await?;
/// let url = mariadb.create_database("shop").await?;
/// assert!(url.starts_with("mysql://root@127.0.0.1:"));
/// assert_eq!(mariadb.sql(&url, "SELECT 6 * 7").await?, "42");
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct MariaDb {
    url: String,
    client: PathBuf,
    // `None` for an external server.
    server: Option<Server>,
}

/// The settings of a MariaDB server, created by [`MariaDb::builder`].
///
/// They do not apply to an external server selected by `ZKLOCK_TEST_MARIADB`.
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until `start` is called"]
pub struct MariaDbBuilder {
    fsync: bool,
    max_connections: u32,
    options: Vec<String>,
}

impl MariaDbBuilder {
    /// Sets whether each commit is flushed to disk before the server replies. The default is
    /// `false`.
    pub fn fsync(mut self, fsync: bool) -> Self {
        self.fsync = fsync;
        self
    }

    /// Sets the maximum number of concurrent connections. The default is 200.
    pub fn max_connections(mut self, connections: u32) -> Self {
        self.max_connections = connections;
        self
    }

    /// Makes the server the only node of a new Galera cluster.
    pub fn galera(self) -> Self {
        self.option("--wsrep-on")
            .option("--wsrep-provider=/usr/lib/galera/libgalera_smm.so")
            .option("--wsrep-provider-options=gmcast.listen_addr=tcp://127.0.0.1:0;gcache.size=4M")
            .option("--wsrep-cluster-address=gcomm://")
            .option("--wsrep-node-address=127.0.0.1")
            .option("--binlog-format=ROW")
    }

    /// Adds a command-line option for `mariadbd`, such as `"--general-log=ON"`.
    pub fn option(mut self, option: impl Into<String>) -> Self {
        self.options.push(option.into());
        self
    }

    /// Starts the server and waits until it accepts connections.
    pub async fn start(self) -> Result<MariaDb, Error> {
        let bin: Vec<_> = env::var_os("MARIADB_BIN").map(PathBuf::from).into_iter().collect();
        let client = find_program(&["mariadb", "mysql"], &bin).ok_or(MISSING)?;
        if let Some(url) = env::var(EXTERNAL_SERVER).ok().filter(|url| !url.is_empty()) {
            let given = MariaDb { url, client, server: None };
            given.sql(&given.url, "SELECT 1").await?;
            return Ok(given);
        }
        let mut attempts = 0;
        loop {
            attempts += 1;
            let (settings, bin) = (self.clone(), bin.clone());
            let prepared = tokio::task::spawn_blocking(move || settings.prepare(&bin)).await;
            let server = prepared.map_err(|error| Error::io("preparing MariaDB")(error.into()))??;
            match server.start().await {
                Ok(()) => {
                    let url = format!("mysql://root@127.0.0.1:{}/mysql", server.port());
                    let started = MariaDb { url, client, server: Some(server) };
                    if self.options.iter().any(|option| option == "--wsrep-on") {
                        started.wait_for_cluster().await?;
                    }
                    return Ok(started);
                }
                Err(error) if attempts < 5 && port_was_taken(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Initializes the data folder and returns a server that has not been started yet.
    fn prepare(&self, bin: &[PathBuf]) -> Result<Server, Error> {
        let install = find_program(&["mariadb-install-db"], bin).ok_or(MISSING)?;
        let mariadbd = find_program(&["mariadbd"], bin).ok_or(MISSING)?;
        let folder = Folder::create("mariadb")?;
        let data = folder.path().join("data");
        let install = Launch::new(install, folder.path())
            .args(["--no-defaults", "--auth-root-authentication-method=normal", "--skip-test-db"])
            .arg("--skip-name-resolve")
            .args(as_root())
            .arg(option("--datadir=", &data))
            .arg(option("--tmpdir=", folder.path()));
        let (status, log) = install.output().map_err(Error::io("running mariadb-install-db"))?;
        if !status.success() {
            let reason = format!("{} exited with {status}", install.program().display());
            return Err(Error::Start { server: "MariaDB", reason, log });
        }
        let port = Port::claim()?;
        let launch = self.launch(&mariadbd, folder.path(), &data, port.number());
        Ok(Server::new("MariaDB", Process::new(launch), folder, port, "ready for connections"))
    }

    fn launch(&self, mariadbd: &Path, folder: &Path, data: &Path, port: u16) -> Launch {
        let flush = u8::from(self.fsync);
        Launch::new(mariadbd, folder)
            .arg("--no-defaults")
            .args(as_root())
            .arg(option("--datadir=", data))
            .arg(option("--tmpdir=", folder))
            .arg(format!("--port={port}"))
            .arg(format!("--max-connections={}", self.max_connections))
            .arg(format!("--innodb-flush-log-at-trx-commit={flush}"))
            .args([
                "--bind-address=127.0.0.1",
                // This path is relative to the data folder. An absolute one could be too long for a
                // socket.
                "--socket=server.sock",
                "--pid-file=server.pid",
                "--skip-name-resolve",
                "--skip-ssl",
                "--skip-log-bin",
                "--innodb-buffer-pool-size=64M",
                "--innodb-log-file-size=16M",
            ])
            .args(&self.options)
    }
}

impl MariaDb {
    /// Starts a server with the default settings and waits until it accepts connections. This takes
    /// about a second, mostly to initialize the data folder.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotInstalled`] with installation instructions, or [`Error::Start`] with the
    /// server's log.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future kills the server if it has already been started.
    pub async fn start() -> Result<Self, Error> {
        Self::builder().start().await
    }

    /// Returns a builder for a server with custom settings.
    pub fn builder() -> MariaDbBuilder {
        MariaDbBuilder { fsync: false, max_connections: 200, options: Vec::new() }
    }

    /// Returns the server that all tests of this process share. The first call starts it, and it
    /// runs until the process ends. Give each test its own database with
    /// [`create_database`](Self::create_database).
    ///
    /// A test that pauses or kills a server must start its own.
    pub async fn shared() -> Result<&'static Self, Error> {
        // Statics are never dropped, so the watchdog kills this server. The server does not depend
        // on a runtime, so tests with separate runtimes can share it.
        static SHARED: OnceCell<MariaDb> = OnceCell::const_new();
        SHARED.get_or_try_init(Self::start).await
    }

    /// Returns an sqlx URL for the `mysql` database, as root without a password, such as
    /// `mysql://root@127.0.0.1:23456/mysql`.
    pub fn url(&self) -> String {
        self.url.clone()
    }

    /// Returns the server's port, or `None` for an external server.
    pub fn port(&self) -> Option<u16> {
        self.server.as_ref().map(Server::port)
    }

    /// Returns the server's process id, or `None` if the server is external or not running.
    pub fn process_id(&self) -> Option<u32> {
        self.server.as_ref().and_then(|server| server.process().id())
    }

    /// Creates the database `<name>_<random>` for one test and returns its URL.
    pub async fn create_database(&self, name: &str) -> Result<String, Error> {
        let name = format!("{name}_{:016x}", random());
        self.sql(&self.url, &format!("CREATE DATABASE `{name}`")).await?;
        Ok(with_database(&self.url, &name))
    }

    /// Runs one statement through the `mariadb` client, independently of the code under test.
    /// Returns one line per row, with the columns separated by tabs.
    pub async fn sql(&self, url: &str, sql: &str) -> Result<String, Error> {
        let mut args = vec!["--no-defaults".into(), "--batch".into(), "--skip-column-names".into()];
        args.extend(client_options(url)?);
        // Since version 11.4, the client refuses a server without TLS, and the servers of the tests have none.
        if self.server.is_some() {
            args.push("--skip-ssl".into());
        }
        args.push("--execute".into());
        client::ask(&self.client, args, sql).await
    }

    /// Suspends the server with SIGSTOP. Connections stay open, but get no replies.
    pub fn pause(&self) -> Result<(), Error> {
        self.ours()?.process().pause()
    }

    /// Resumes a paused server with SIGCONT.
    pub fn resume(&self) -> Result<(), Error> {
        self.ours()?.process().resume()
    }

    /// Kills the server with SIGKILL and returns once it is gone.
    pub fn kill(&self) -> Result<(), Error> {
        self.ours()?.process().kill()
    }

    /// Kills the server if it is running, restarts it with the same port and data, and waits until
    /// it accepts connections.
    pub async fn restart(&self) -> Result<(), Error> {
        self.ours()?.restart().await
    }

    /// Shuts the server down cleanly, restarts it with the same port and data, and waits until it
    /// accepts connections.
    pub async fn restart_after_shutdown(&self) -> Result<(), Error> {
        let server = self.ours()?;
        server.process().end(Signal::Terminate, Duration::from_mins(1)).await?;
        server.start().await
    }

    /// Waits until a node of Galera accepts statements, which can be later than its first connections.
    async fn wait_for_cluster(&self) -> Result<(), Error> {
        const DEADLINE: Duration = Duration::from_mins(1);

        let start = Instant::now();
        while !self
            .sql(&self.url, "SHOW STATUS LIKE 'wsrep_ready'")
            .await
            .is_ok_and(|row| row.ends_with("ON"))
        {
            if start.elapsed() > DEADLINE {
                return Err(Error::Deadline {
                    waited_for: "the node of Galera to be ready".into(),
                    waited: DEADLINE,
                });
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    fn ours(&self) -> Result<&Server, Error> {
        self.server.as_ref().ok_or(Error::NotOurs { server: "MariaDB", variable: EXTERNAL_SERVER })
    }
}

/// Returns `--user=root` if this process runs as root. MariaDB refuses to run as root without it.
pub(super) fn as_root() -> Option<&'static str> {
    system::is_root().then_some("--user=root")
}

pub(super) fn option(name: &str, value: &Path) -> std::ffi::OsString {
    let mut option = std::ffi::OsString::from(name);
    option.push(value);
    option
}

/// Converts a URL into options for the command-line client, which does not accept URLs.
pub(super) fn client_options(url: &str) -> Result<Vec<String>, Error> {
    let wrong = || Error::Answer {
        asked: format!("the address '{url}'"),
        answer: "expected the form mysql://user:password@host:port/database".into(),
    };
    let rest = url.strip_prefix("mysql://").or_else(|| url.strip_prefix("mariadb://")).ok_or_else(wrong)?;
    let rest = rest.split('?').next().unwrap_or_default();
    let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (account, server) = authority.rsplit_once('@').ok_or_else(wrong)?;
    let (user, password) = account.split_once(':').unwrap_or((account, ""));
    let (host, port) = server.rsplit_once(':').unwrap_or((server, "3306"));
    let mut options = vec![
        format!("--user={user}"),
        format!("--host={host}"),
        format!("--port={port}"),
        "--protocol=tcp".into(),
        format!("--database={database}"),
    ];
    if !password.is_empty() {
        options.push(format!("--password={password}"));
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_a_url_apart() {
        let options = client_options("mysql://root:secret@db:3307/shop?ssl-mode=disabled").unwrap();
        let wanted = ["--user=root", "--host=db", "--port=3307", "--protocol=tcp", "--database=shop"];
        assert_eq!(options[..5], wanted);
        assert_eq!(options[5], "--password=secret");
        assert!(client_options("postgres://root@db/shop").is_err());
    }
}
