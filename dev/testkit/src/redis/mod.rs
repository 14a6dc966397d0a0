//! Real Redis servers for tests: a single server, a primary behind Sentinel, and a Cluster.

use std::env;
use std::io::{self, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::OnceCell;

use crate::certificates::Certificates;
use crate::error::Error;
use crate::port::Port;
use crate::server::{Folder, Launch, Process, Server, find_program, port_was_taken};
use crate::wait::wait_until;

mod cluster;
mod sentinel;

pub use self::{cluster::RedisCluster, sentinel::RedisSentinel};

const MISSING: Error = Error::NotInstalled {
    what: "Redis",
    how: "`apt-get install redis-server`, or set REDIS_BIN to the folder of the Redis or Valkey executables",
};

/// A Redis or Valkey server for tests, with persistence turned off.
///
/// The executables are searched for in `REDIS_BIN` and then in `PATH`.
#[derive(Debug)]
pub struct Redis {
    server: Server,
    client: PathBuf,
    last_database: AtomicU32,
    /// The port of the cluster bus, if the server runs in cluster mode.
    bus: Option<Port>,
    /// The port for TLS, if the server has one beside its plain port.
    tls: Option<Port>,
}

impl Redis {
    /// Starts a server with extra command-line arguments, such as `["--maxmemory", "8mb"]`.
    pub async fn start(settings: &[&str]) -> Result<Self, Error> {
        Self::start_on("--port", settings).await
    }

    /// Starts a server that accepts only TLS connections. [`command`](Self::command) does not work
    /// on it.
    pub async fn start_with_tls(certificate: &Path, key: &Path) -> Result<Self, Error> {
        let (certificate, key) = (certificate.to_string_lossy(), key.to_string_lossy());
        let settings = [
            "--port",
            "0",
            "--tls-auth-clients",
            "no",
            "--tls-cert-file",
            &certificate,
            "--tls-key-file",
            &key,
        ];
        Self::start_on("--tls-port", &settings).await
    }

    /// Starts a server that also accepts TLS, on [`tls_port`](Self::tls_port), and that replicates
    /// over TLS. As is the default in Redis, it demands a client certificate.
    pub async fn start_with_tls_port(certificates: &Certificates, more: &[&str]) -> Result<Self, Error> {
        let port = Port::claim()?;
        let number = port.number().to_string();
        let [ca, certificate, key] =
            ["ca.pem", "server.pem", "server.key"].map(|name| certificates.file(name));
        let files = ["--tls-ca-cert-file", &ca, "--tls-cert-file", &certificate, "--tls-key-file", &key];
        let modes = ["--tls-port", &number, "--tls-replication", "yes", "--tls-cluster", "yes"];
        Ok(Self { tls: Some(port), ..Self::start(&[&files, &modes, more].concat()).await? })
    }

    /// Starts a server in cluster mode. It has no slots and knows no other nodes.
    pub async fn start_as_cluster_node() -> Result<Self, Error> {
        Self::start_cluster_node(None, &[]).await
    }

    async fn start_cluster_node(tls: Option<&Certificates>, more: &[&str]) -> Result<Self, Error> {
        // The default bus port (the client port plus 10,000) may be in use, so claim a free one.
        let bus = Port::claim()?;
        let number = bus.number().to_string();
        let settings = [&["--cluster-enabled", "yes", "--cluster-port", &number], more].concat();
        let node = match tls {
            Some(certificates) => Self::start_with_tls_port(certificates, &settings).await?,
            None => Self::start(&settings).await?,
        };
        Ok(Self { bus: Some(bus), ..node })
    }

    async fn start_on(port_option: &str, settings: &[&str]) -> Result<Self, Error> {
        Self::launch("Ready to accept connections", |launch, _, port| {
            Ok(launch
                .args(["--bind", "127.0.0.1", port_option, &port.to_string()])
                .args(["--save", "", "--databases", "1000", "--repl-diskless-sync-delay", "0"])
                .args(settings))
        })
        .await
    }

    /// Starts the server program and waits until it logs `ready`. `configure` adds the arguments,
    /// given the server's folder and port.
    async fn launch(
        ready: &'static str,
        configure: impl Fn(Launch, &Path, u16) -> Result<Launch, Error>,
    ) -> Result<Self, Error> {
        let first: Vec<_> = env::var_os("REDIS_BIN").map(PathBuf::from).into_iter().collect();
        let program = find_program(&["redis-server", "valkey-server"], &first).ok_or(MISSING)?;
        let client = find_program(&["redis-cli", "valkey-cli"], &first).ok_or(MISSING)?;
        let mut attempts = 0;
        loop {
            attempts += 1;
            let (folder, port) = (Folder::create("redis")?, Port::claim()?);
            let launch = configure(Launch::new(&program, folder.path()), folder.path(), port.number())?;
            let server = Server::new("Redis", Process::new(launch), folder, port, ready);
            match server.start().await {
                Ok(()) => {
                    return Ok(Self {
                        server,
                        client,
                        last_database: AtomicU32::new(0),
                        bus: None,
                        tls: None,
                    });
                }
                Err(error) if attempts < 5 && port_was_taken(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the server that all tests of this process share. It has `appendonly`, which jobs need.
    pub async fn shared() -> Result<&'static Self, Error> {
        static SHARED: OnceCell<Redis> = OnceCell::const_new();
        SHARED.get_or_try_init(async || Self::start(&["--appendonly", "yes"]).await).await
    }

    /// Returns the port that the server listens on at 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.server.port()
    }

    /// Returns the port for TLS if the server has a separate one, and otherwise its only port.
    pub fn tls_port(&self) -> u16 {
        self.tls.as_ref().map_or(self.port(), Port::number)
    }

    /// Returns the URL of database 0.
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port())
    }

    /// Returns the URL of a database that no other caller receives.
    pub fn new_database(&self) -> String {
        format!("{}/{}", self.url(), self.last_database.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Makes zklock treat the database at `url` as if the server had been running for a long time.
    /// This lasts until the next restart or flush.
    ///
    /// Without this call, zklock makes the clients of a newly started server wait for most of their
    /// session timeout.
    pub fn backdate(&self, url: &str) -> Result<(), Error> {
        let database = url.strip_prefix(&format!("{}/", self.url())).unwrap_or("0");
        self.backdate_keys(database, "zklock:")
    }

    /// Like [`backdate`](Self::backdate), for the keys whose names start with `namespace`, such as
    /// `shop:zklock:`.
    pub fn backdate_keys(&self, database: &str, namespace: &str) -> Result<(), Error> {
        let info = self.command("INFO server")?;
        let run = info.lines().find_map(|line| line.strip_prefix("run_id:")).unwrap_or_default();
        self.command(&format!("-n {database} HSET {namespace}server run {run} since 0")).map(drop)
    }

    /// Waits until the reply to `command` contains `expected`.
    pub async fn wait_for(&self, command: &str, expected: &str) -> Result<(), Error> {
        let what = format!("{expected:?} in the reply of port {} to {command}", self.port());
        let has_it = async || {
            let is_found = self.command(command).is_ok_and(|reply| reply.contains(expected));
            if !is_found {
                // Each check starts a process, so check less often than `wait_until` would.
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            is_found
        };
        wait_until(Duration::from_mins(1), what, has_it).await
    }

    /// Runs a command in database 0 and returns the reply. The arguments are separated by spaces.
    pub fn command(&self, command: &str) -> Result<String, Error> {
        let launch = Launch::new(&self.client, &env::temp_dir())
            .args(["-e", "-h", "127.0.0.1", "-p", &self.port().to_string()])
            .args(command.split(' '));
        let (status, answer) = launch.output().map_err(Error::io("running the Redis client"))?;
        if status.success() {
            Ok(answer.trim().to_owned())
        } else {
            Err(Error::Answer { asked: command.to_owned(), answer })
        }
    }

    /// Runs `commands` in one transaction, so that the server does nothing else between them.
    fn run_atomically(&self, commands: &[String]) -> Result<(), Error> {
        let asked = format!("MULTI\r\n{}\r\nEXEC\r\nQUIT\r\n", commands.join("\r\n"));
        let send = || {
            let mut stream = TcpStream::connect(("127.0.0.1", self.port()))?;
            stream.set_read_timeout(Some(Duration::from_mins(1)))?;
            stream.write_all(asked.as_bytes())?;
            io::read_to_string(stream)
        };
        let answer = send().map_err(Error::io("running a transaction on Redis"))?;
        if answer.is_empty() || answer.lines().any(|line| line.starts_with('-')) {
            return Err(Error::Answer { asked, answer });
        }
        Ok(())
    }

    /// Kills the server and restarts it with the data of its append-only file or its last `SAVE`, if any.
    pub async fn restart(&self) -> Result<(), Error> {
        self.server.restart().await
    }

    /// Kills the server.
    pub fn kill(&self) -> Result<(), Error> {
        self.server.process().kill()
    }

    /// Suspends the server process until [`resume`](Self::resume) is called.
    pub fn pause(&self) -> Result<(), Error> {
        self.server.process().pause()
    }

    /// Resumes a paused server.
    pub fn resume(&self) -> Result<(), Error> {
        self.server.process().resume()
    }
}
