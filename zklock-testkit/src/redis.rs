use std::env;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::sync::OnceCell;

use crate::error::Error;
use crate::port::Port;
use crate::server::{Folder, Launch, Process, Server, find_program, port_was_taken};

const MISSING: Error = Error::NotInstalled {
    what: "Redis",
    how: "`apt-get install redis-server`, or set REDIS_BIN to the folder of Redis or Valkey",
};

/// A Redis or Valkey server for tests, without persistence. Its programs are looked for in `REDIS_BIN`, then in `PATH`.
#[derive(Debug)]
pub struct Redis {
    server: Server,
    client: PathBuf,
    last_database: AtomicU32,
    /// Where a node of a cluster listens for the others.
    _bus: Option<Port>,
}

impl Redis {
    /// Starts one, with more arguments for its command line, such as `["--maxmemory", "8mb"]`.
    pub async fn start(settings: &[&str]) -> Result<Self, Error> {
        Self::start_on("--port", settings).await
    }

    /// Starts one that speaks TLS only, and so takes no [`command`](Self::command).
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

    /// Starts one with cluster mode on. It has no slots and knows no other node.
    pub async fn start_as_cluster_node() -> Result<Self, Error> {
        // The default, 10,000 above its own port, may be somebody else's.
        let bus = Port::claim()?;
        let settings = ["--cluster-enabled", "yes", "--cluster-port", &bus.number().to_string()];
        Ok(Self { _bus: Some(bus), ..Self::start(&settings).await? })
    }

    async fn start_on(port_option: &str, settings: &[&str]) -> Result<Self, Error> {
        let first: Vec<_> = env::var_os("REDIS_BIN").map(PathBuf::from).into_iter().collect();
        let program = find_program(&["redis-server", "valkey-server"], &first).ok_or(MISSING)?;
        let client = find_program(&["redis-cli", "valkey-cli"], &first).ok_or(MISSING)?;
        let mut attempts = 0;
        loop {
            attempts += 1;
            let (folder, port) = (Folder::create("redis")?, Port::claim()?);
            let launch = Launch::new(&program, folder.path())
                .args(["--bind", "127.0.0.1", port_option, &port.number().to_string()])
                .args(["--save", "", "--databases", "1000", "--repl-diskless-sync-delay", "0"])
                .args(settings);
            let server =
                Server::new("Redis", Process::new(launch), folder, port, "Ready to accept connections");
            match server.start().await {
                Ok(()) => return Ok(Self { server, client, last_database: AtomicU32::new(0), _bus: None }),
                Err(error) if attempts < 5 && port_was_taken(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// The one that all tests of this process share.
    pub async fn shared() -> Result<&'static Self, Error> {
        static SHARED: OnceCell<Redis> = OnceCell::const_new();
        SHARED.get_or_try_init(async || Self::start(&[]).await).await
    }

    /// The port of 127.0.0.1 that it listens on.
    pub fn port(&self) -> u16 {
        self.server.port()
    }

    /// The address of database 0.
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port())
    }

    /// The address of a database that nobody else gets.
    pub fn new_database(&self) -> String {
        format!("{}/{}", self.url(), self.last_database.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Has zklock take the database at `url` for one that has long been running, until the next restart or flush. A new server
    /// keeps its clients waiting for most of their session timeout.
    pub fn backdate(&self, url: &str) -> Result<(), Error> {
        let database = url.strip_prefix(&format!("{}/", self.url())).unwrap_or("0");
        let info = self.command("INFO server")?;
        let run = info.lines().find_map(|line| line.strip_prefix("run_id:")).unwrap_or_default();
        self.command(&format!("-n {database} HSET zklock:server run {run} since 0")).map(drop)
    }

    /// Runs a command, whose words are apart by blanks, in database 0, and gives the answer.
    pub fn command(&self, command: &str) -> Result<String, Error> {
        let launch = Launch::new(&self.client, &env::temp_dir())
            .args(["-e", "-h", "127.0.0.1", "-p", &self.port().to_string()])
            .args(command.split(' '));
        let (status, answer) = launch.output().map_err(Error::io("running the client of Redis"))?;
        if status.success() {
            Ok(answer.trim().to_owned())
        } else {
            Err(Error::Answer { asked: command.to_owned(), answer })
        }
    }

    /// Kills it and starts it again, with what the last `SAVE` has written, if there was one.
    pub async fn restart(&self) -> Result<(), Error> {
        self.server.restart().await
    }

    /// Stops the process until [`resume`](Self::resume).
    pub fn pause(&self) -> Result<(), Error> {
        self.server.process().pause()
    }

    /// Lets it go on.
    pub fn resume(&self) -> Result<(), Error> {
        self.server.process().resume()
    }
}
