use std::env;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use tokio::sync::OnceCell;

use super::client;
use super::mariadb::{GIVEN, as_root, client_options, option};
use super::postgres::with_database;
use crate::error::Error;
use crate::port::Port;
use crate::random::random;
use crate::server::{Folder, Launch, Process};
use crate::server::{Server, port_was_taken};

/// Where its programs are looked for after `MYSQL_BIN`. Not in `PATH`: there `mysqld` is MariaDB's on Debian.
const PLACES: [&str; 2] = ["/opt/mysql/bin", "/usr/local/mysql/bin"];

/// A MySQL server for tests, as [`MariaDb`](crate::MariaDb) is one of MariaDB. It is no package of Debian, so
/// that there may be none: [`start`](Self::start) then gives `None`.
///
/// Its programs are looked for in `MYSQL_BIN`, then in `/opt/mysql/bin` and `/usr/local/mysql/bin`. They are at
/// hand as the package `mysql` of conda-forge, for instance.
///
/// Its root has no password, and so needs neither TLS nor sqlx's feature `mysql-rsa` to log in. Other users
/// do, if nobody has logged in as them since the server was started: do so once with [`sql`](Self::sql).
#[derive(Debug)]
pub struct MySql {
    url: String,
    client: PathBuf,
    _server: Server,
}

impl MySql {
    /// Starts a server and waits until it takes connections, which may take some seconds. `None` where MySQL is
    /// not installed.
    ///
    /// # Errors
    ///
    /// [`Error::Start`] with the server's log.
    pub async fn start() -> Result<Option<Self>, Error> {
        let places = env::var_os("MYSQL_BIN").map(PathBuf::from).into_iter().chain(PLACES.map(PathBuf::from));
        let Some(bin) = places.into_iter().find(|folder| folder.join("mysqld").is_file()) else {
            return Ok(None);
        };
        let mut attempts = 0;
        loop {
            attempts += 1;
            let place = bin.clone();
            let prepared = tokio::task::spawn_blocking(move || prepare(&place)).await;
            let server = prepared.map_err(|error| Error::io("preparing MySQL")(error.into()))??;
            match server.start().await {
                Ok(()) => {
                    let url = format!("mysql://root@127.0.0.1:{}/mysql", server.port());
                    return Ok(Some(Self { url, client: bin.join("mysql"), _server: server }));
                }
                Err(error) if attempts < 5 && port_was_taken(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// The server that all tests of this process share. `None` where MySQL is not installed.
    pub async fn shared() -> Result<Option<&'static Self>, Error> {
        static SHARED: OnceCell<Option<MySql>> = OnceCell::const_new();
        SHARED.get_or_try_init(Self::start).await.map(Option::as_ref)
    }

    /// For sqlx, its `mysql` database as root without a password.
    pub fn url(&self) -> String {
        self.url.clone()
    }

    /// Makes a database of its own for one test, `<name>_<random>`, and gives its URL.
    pub async fn create_database(&self, name: &str) -> Result<String, Error> {
        let name = format!("{name}_{:016x}", random());
        self.sql(&self.url, &format!("CREATE DATABASE `{name}`")).await?;
        Ok(with_database(&self.url, &name))
    }

    /// Runs one statement through the `mysql` client, and gives what it printed.
    pub async fn sql(&self, url: &str, sql: &str) -> Result<String, Error> {
        let mut args = vec!["--no-defaults".into(), "--batch".into(), "--skip-column-names".into()];
        args.extend(client_options(url)?);
        args.push("--execute".into());
        client::ask(&self.client, args, sql).await
    }

    /// Runs those tests of this very program once more whose names hold `tests`, with a MySQL server in the
    /// place of MariaDB, but for those that hold one of `except`. Where MySQL is not installed it says so in a line, and runs
    /// none.
    ///
    /// # Errors
    ///
    /// [`Error::Answer`] with what was printed, if one of them fails.
    pub async fn repeat(tests: &str, except: &[&str]) -> Result<(), Error> {
        let Some(server) = Self::shared().await? else {
            // Not by `println!`, which a test that passes keeps to itself.
            let line = format!("MySQL is not installed (MYSQL_BIN): no test of `{tests}` was run on it\n");
            let _ = std::io::stderr().write_all(line.as_bytes());
            return Ok(());
        };
        let program = env::current_exe().map_err(Error::io("looking for this program"))?;
        let mut again = Command::new(program);
        again.arg(tests).env(GIVEN, server.url()).stdin(Stdio::null());
        again.args(except.iter().flat_map(|name| ["--skip", name]));
        let output = tokio::task::spawn_blocking(move || again.output()).await;
        let output =
            output.unwrap_or_else(|error| Err(error.into())).map_err(Error::io("running the tests again"))?;
        if output.status.success() {
            return Ok(());
        }
        let answer =
            String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
        Err(Error::Answer { asked: format!("the tests of `{tests}` on MySQL"), answer })
    }
}

/// Makes the data folder.
fn prepare(bin: &std::path::Path) -> Result<Server, Error> {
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
        return Err(Error::Start { server: "MySQL", reason: format!("its data folder: {status}"), log });
    }
    let port = Port::claim()?;
    // Names are resolved, unlike on MariaDB: there is only a `root@localhost`.
    let launch = launch().arg(format!("--port={}", port.number())).args([
        "--bind-address=127.0.0.1",
        // Beside the data: a whole path could be too long for a socket.
        "--socket=server.sock",
        "--pid-file=server.pid",
        "--mysqlx=OFF",
        "--skip-log-bin",
        "--max-connections=200",
        "--innodb-flush-log-at-trx-commit=0",
        "--innodb-buffer-pool-size=64M",
    ]);
    Ok(Server::new("MySQL", Process::new(launch), folder, port, "ready for connections"))
}
