use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tokio::sync::OnceCell;

use super::postgres::{NOT_OURS, Postgres};
use crate::error::Error;
use crate::port::Port;
use crate::server::{Account, Folder, Launch, Process, find_program};
use crate::server::{Server, port_was_taken};

const MISSING: Error = Error::NotInstalled { what: "PgBouncer", how: "`apt-get install pgbouncer`" };

const AUTH_FILE: &str = "users.txt";
const USERS: &str = "\"postgres\" \"\"\n\"app\" \"\"\n\"operator\" \"example\"\n";

/// A `PgBouncer` connection pooler in front of a [`Postgres`] test server.
///
/// The pooler runs in transaction mode: a client keeps a server connection only for one
/// transaction, and usually gets a different one for the next. It accepts the users `postgres` and
/// `app`, and `operator` for its console.
#[derive(Debug)]
pub struct PgBouncer {
    server: Server,
    statements: usize,
}

impl PgBouncer {
    /// Creates a database on the shared PostgreSQL server, and returns its URL. If
    /// `ZKLOCK_TEST_PGBOUNCER` is set, the URL leads through the shared pooler.
    pub async fn database_if_asked(name: &str) -> Result<String, Error> {
        let url = Postgres::shared().await?.create_database(name).await?;
        if std::env::var_os("ZKLOCK_TEST_PGBOUNCER").is_none() {
            return Ok(url);
        }
        let (port, database) = (Self::shared().await?.port(), url.rsplit('/').next().unwrap_or_default());
        Ok(format!("postgres://postgres@127.0.0.1:{port}/{database}?statement-cache-capacity=0"))
    }

    /// Starts a pooler that keeps up to `connections` server connections per database and user.
    pub async fn start(postgres: &Postgres, connections: u32) -> Result<Self, Error> {
        Self::launch(postgres, connections, "auth_type = trust").await
    }

    /// Starts a pooler that checks each client's password against the one that `postgres` has stored.
    pub async fn start_with_passwords(postgres: &Postgres, connections: u32) -> Result<Self, Error> {
        Self::launch(postgres, connections, "auth_type = scram-sha-256\nauth_user = postgres").await
    }

    async fn launch(postgres: &Postgres, connections: u32, auth: &str) -> Result<Self, Error> {
        let to = postgres.port().ok_or(NOT_OURS)?;
        let program = find_program(&["pgbouncer"], &[]).ok_or(MISSING)?;
        let statements = if version(&program)? >= vec![1, 21] { 100 } else { 0 };
        let mut attempts = 0;
        loop {
            attempts += 1;
            let server = prepare(&program, to, connections, statements, auth)?;
            match server.start().await {
                Ok(()) => return Ok(Self { server, statements }),
                Err(error) if attempts < 5 && port_was_taken(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the pooler that all tests of this process share, in front of [`Postgres::shared`].
    pub async fn shared() -> Result<&'static Self, Error> {
        SHARED.get_or_try_init(async || Self::start(Postgres::shared().await?, 20).await).await
    }

    /// Returns the shared pooler if a test has already started it.
    pub fn running() -> Option<&'static Self> {
        SHARED.get()
    }

    /// Returns the port that the pooler listens on at 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.server.port()
    }

    /// Replaces the `auth_file` with one that has `password` for `user`. The next `RELOAD` reads that file.
    pub fn write_password(&self, user: &str, password: &str) -> Result<(), Error> {
        let path = self.server.folder().join(AUTH_FILE);
        let write = || {
            let previous = fs::metadata(&path)?.modified()?;
            fs::write(&path, format!("{USERS}\"{user}\" \"{password}\"\n"))?;

            // Advance the modification time, because `RELOAD` skips a file whose size and modification time
            // (in whole seconds) are unchanged. See `auth_loaded` in PgBouncer 1.18.0.
            // `a_password_in_the_file_of_the_pooler_is_rotated_with_a_reload` depends on this.
            fs::File::options().write(true).open(&path)?.set_modified(previous + Duration::from_secs(1))
        };
        write().map_err(Error::io("writing the users of PgBouncer"))
    }

    /// Returns the URL of the pooler's console, for commands such as `RELOAD`.
    pub fn console_url(&self) -> String {
        format!("postgres://operator:example@127.0.0.1:{}/pgbouncer", self.port())
    }

    /// Returns how many prepared statements the pooler tracks across server connections. This is 0
    /// before `PgBouncer` 1.21.
    pub fn statements(&self) -> usize {
        self.statements
    }
}

static SHARED: OnceCell<PgBouncer> = OnceCell::const_new();

/// Returns the version numbers that `--version` prints, such as `[1, 24, 1]` for `PgBouncer
/// 1.24.1`.
fn version(program: &Path) -> Result<Vec<u32>, Error> {
    let said = Command::new(program)
        .arg("--version")
        .output()
        .map_err(Error::io("asking PgBouncer for its version"))?;
    let said = String::from_utf8_lossy(&said.stdout);
    Ok(said
        .split_whitespace()
        .nth(1)
        .unwrap_or_default()
        .split('.')
        .map_while(|part| part.parse().ok())
        .collect())
}

fn prepare(
    program: &Path,
    to: u16,
    connections: u32,
    statements: usize,
    auth: &str,
) -> Result<Server, Error> {
    let prepared =
        if statements > 0 { format!("max_prepared_statements = {statements}\n") } else { String::new() };
    let account = Account::unprivileged("postgres")?;
    let folder = Folder::create("pgbouncer")?;
    let port = Port::claim()?;
    let (settings, users) = (folder.path().join("pgbouncer.ini"), folder.path().join(AUTH_FILE));
    let text = format!(
        "[databases]\n* = host=127.0.0.1 port={to}\n\
         [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {}\nunix_socket_dir =\n\
         {auth}\nauth_file = {}\npool_mode = transaction\ndefault_pool_size = {connections}\n\
         max_client_conn = 500\nserver_idle_timeout = 3\nserver_login_retry = 1\nadmin_users = operator\n\
         ignore_startup_parameters = extra_float_digits\n{prepared}",
        port.number(),
        users.display(),
    );
    fs::write(&settings, text).map_err(Error::io("writing the settings of PgBouncer"))?;
    fs::write(&users, USERS).map_err(Error::io("writing the users of PgBouncer"))?;
    if let Some(account) = &account {
        for path in [folder.path(), &settings, &users] {
            account.own(path)?;
        }
    }
    let launch = Launch::new(program.to_owned(), folder.path()).arg(&settings).account(account.as_ref());
    Ok(Server::new("PgBouncer", Process::new(launch), folder, port, "process up: PgBouncer"))
}
