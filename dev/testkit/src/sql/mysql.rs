use std::env;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use tokio::sync::OnceCell;

use super::client;
use super::mariadb::{EXTERNAL_SERVER, as_root, client_options, option};
use super::postgres::with_database;
use crate::error::Error;
use crate::port::Port;
use crate::random::random;
use crate::server::{Folder, Launch, Process};
use crate::server::{Server, port_was_taken};

/// The folders that are searched for MySQL after `MYSQL_BIN`. `PATH` is not searched, because on
/// Debian the `mysqld` there belongs to MariaDB.
const SEARCH_FOLDERS: [&str; 2] = ["/opt/mysql/bin", "/usr/local/mysql/bin"];

pub(super) const MISSING: Error = Error::NotInstalled {
    what: "MySQL",
    how: "run `scripts/test --mysql`, which installs it with micromamba, or set MYSQL_BIN to the folder that \
          holds `mysqld` and `mysql`",
};

/// A MySQL server for tests, similar to [`MariaDb`](crate::MariaDb). Debian does not package MySQL,
/// so it may be missing, in which case [`start`](Self::start) returns `None`.
///
/// The executables are searched for in `MYSQL_BIN`, then in `/opt/mysql/bin` and
/// `/usr/local/mysql/bin`. One way to get them is the `mysql` package of conda-forge.
///
/// The root user has no password, so it needs neither TLS nor sqlx's `mysql-rsa` feature to log in.
/// Other users need one of the two for their first login after the server starts. To avoid that,
/// log in as the user once with [`sql`](Self::sql).
#[derive(Debug)]
pub struct MySql {
    url: String,
    client: PathBuf,
    server: Server,
}

impl MySql {
    /// Starts a server and waits until it accepts connections, which may take a few seconds.
    /// Returns `None` if MySQL is not installed.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Start`] with the server's log if the server fails to start.
    pub async fn start() -> Result<Option<Self>, Error> {
        Self::start_with(|_| vec!["--skip-log-bin".into()]).await
    }

    /// Starts a server with the further command-line options that `options` returns for its port.
    pub(super) async fn start_with(options: fn(u16) -> Vec<String>) -> Result<Option<Self>, Error> {
        let folders =
            env::var_os("MYSQL_BIN").map(PathBuf::from).into_iter().chain(SEARCH_FOLDERS.map(PathBuf::from));
        let Some(bin) = folders.into_iter().find(|folder| folder.join("mysqld").is_file()) else {
            return Ok(None);
        };
        let mut attempts = 0;
        loop {
            attempts += 1;
            let folder = bin.clone();
            let prepared = tokio::task::spawn_blocking(move || prepare(&folder, options)).await;
            let server = prepared.map_err(|error| Error::io("preparing MySQL")(error.into()))??;
            match server.start().await {
                Ok(()) => {
                    let url = format!("mysql://root@127.0.0.1:{}/mysql", server.port());
                    return Ok(Some(Self { url, client: bin.join("mysql"), server }));
                }
                Err(error) if attempts < 5 && port_was_taken(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the server that all tests of this process share, or `None` if MySQL is not
    /// installed.
    pub async fn shared() -> Result<Option<&'static Self>, Error> {
        static SHARED: OnceCell<Option<MySql>> = OnceCell::const_new();
        SHARED.get_or_try_init(Self::start).await.map(Option::as_ref)
    }

    /// Returns an sqlx URL for the `mysql` database, as root without a password.
    pub fn url(&self) -> String {
        self.url.clone()
    }

    pub(super) fn port(&self) -> u16 {
        self.server.port()
    }

    /// Creates the database `<name>_<random>` for one test and returns its URL.
    pub async fn create_database(&self, name: &str) -> Result<String, Error> {
        let name = format!("{name}_{:016x}", random());
        self.sql(&self.url, &format!("CREATE DATABASE `{name}`")).await?;
        Ok(with_database(&self.url, &name))
    }

    /// Runs one statement through the `mysql` client and returns the output.
    pub async fn sql(&self, url: &str, sql: &str) -> Result<String, Error> {
        let mut args = vec!["--no-defaults".into(), "--batch".into(), "--skip-column-names".into()];
        args.extend(client_options(url)?);
        args.push("--execute".into());
        client::ask(&self.client, args, sql).await
    }

    /// Suspends the server with SIGSTOP. Connections stay open, but get no replies.
    pub fn pause(&self) -> Result<(), Error> {
        self.server.process().pause()
    }

    /// Runs tests of the current test executable again, with MySQL in place of MariaDB.
    ///
    /// A test runs if its name contains `tests` and none of the strings in `except`. Mark the calling
    /// test as ignored, and end its name with `on_mysql`, so that `scripts/test --mysql` selects it.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotInstalled`] if MySQL is missing, and [`Error::Answer`] with the tests'
    /// output if any test fails or none matches.
    pub async fn repeat(tests: &str, except: &[&str]) -> Result<(), Error> {
        let server = Self::shared().await?.ok_or(MISSING)?;
        let program = env::current_exe().map_err(Error::io("locating the test executable"))?;
        let mut again = Command::new(program);
        again.arg(tests).env(EXTERNAL_SERVER, server.url()).stdin(Stdio::null());
        again.args(except.iter().flat_map(|name| ["--skip", name]));
        let output = tokio::task::spawn_blocking(move || again.output()).await;
        let output = output
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(Error::io("running the tests on MySQL"))?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        let summary = stdout.lines().rfind(|line| line.starts_with("test result:")).unwrap_or_default();
        if output.status.success() && !summary.contains(" 0 passed") {
            // Write to stdout directly, because the test harness hides the `println!` output of
            // passing tests.
            let _ = writeln!(std::io::stdout(), "`{tests}` on MySQL: {summary}");
            return Ok(());
        }
        let answer = format!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
        Err(Error::Answer { asked: format!("the `{tests}` tests on MySQL"), answer })
    }
}

/// Initializes the data folder and returns a server that has not been started yet.
fn prepare(bin: &std::path::Path, options: fn(u16) -> Vec<String>) -> Result<Server, Error> {
    let folder = Folder::create("mysql")?;
    let data = folder.path().join("data");
    let launch = || {
        Launch::new(bin.join("mysqld"), folder.path())
            .arg("--no-defaults")
            .args(as_root())
            .arg(option("--datadir=", &data))
            .arg(option("--tmpdir=", folder.path()))
    };
    let install = launch().arg("--initialize-insecure");
    let (status, log) = install.output().map_err(Error::io("running mysqld --initialize-insecure"))?;
    if !status.success() {
        return Err(Error::Start {
            server: "MySQL",
            reason: format!("initializing its data folder failed with {status}"),
            log,
        });
    }
    let port = Port::claim()?;
    // Unlike for MariaDB, name resolution stays on, because the only account is `root@localhost`.
    let launch = launch().arg(format!("--port={}", port.number())).args([
        "--bind-address=127.0.0.1",
        // This path is relative to the data folder. An absolute one could be too long for a socket.
        "--socket=server.sock",
        "--pid-file=server.pid",
        "--mysqlx=OFF",
        "--max-connections=200",
        "--innodb-flush-log-at-trx-commit=0",
        "--innodb-buffer-pool-size=64M",
    ]);
    let launch = launch.args(options(port.number()));
    Ok(Server::new("MySQL", Process::new(launch), folder, port, "ready for connections"))
}
