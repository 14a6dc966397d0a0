use std::fs;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::postgres::bin_folder;
use crate::error::Error;
use crate::port::Port;
use crate::server::{Account, Folder, Launch, Process, Server, find_program};
use crate::signal;
use crate::system::Signal;
use crate::wait::wait_until;

const MISSING: Error =
    Error::NotInstalled { what: "Patroni or etcd", how: "run `scripts/install-servers --patroni`" };

const DEADLINE: Duration = Duration::from_mins(3);

/// Two PostgreSQL servers that Patroni runs as a primary and a synchronous standby, with one etcd server.
#[derive(Debug)]
pub struct Patroni {
    // The nodes are dropped first, because they need etcd for their shutdown.
    pub(super) nodes: [Node; 2],
    _etcd: Server,
    _peer_port: Port,
}

impl Patroni {
    /// Starts the cluster, and waits until it has its synchronous standby.
    pub async fn start() -> Result<Self, Error> {
        let peer_port = Port::claim()?;
        let etcd = start_etcd(peer_port.number()).await?;

        let first = Node::start("node1", etcd.port())?;
        first.wait_for_role("/primary").await?;
        let second = Node::start("node2", etcd.port())?;
        second.wait_for_role("/synchronous").await?;

        Ok(Self { nodes: [first, second], _etcd: etcd, _peer_port: peer_port })
    }

    /// Promotes the standby as `patronictl switchover` does, and waits until the old primary has taken its place.
    pub async fn switch_over(&self) -> Result<(), Error> {
        let [first, second] = &self.nodes;
        let (old, new) = if first.has_role("/primary").await { (first, second) } else { (second, first) };

        let body = format!(r#"{{"leader": "{}", "candidate": "{}"}}"#, old.name, new.name);
        old.request("POST /switchover", &body).await?;

        new.wait_for_role("/primary").await?;
        old.wait_for_role("/synchronous").await
    }
}

async fn start_etcd(peer_port: u16) -> Result<Server, Error> {
    let program = find_program(&["etcd"], &[]).ok_or(MISSING)?;
    let folder = Folder::create("etcd")?;
    let port = Port::claim()?;
    let clients = format!("http://127.0.0.1:{}", port.number());
    let peers = format!("http://127.0.0.1:{peer_port}");

    let launch = Launch::new(program, folder.path())
        .args(["--data-dir", "data", "--initial-cluster", &format!("default={peers}")])
        .args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients])
        .args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
    let server = Server::new("etcd", Process::new(launch), folder, port, "ready to serve client requests");
    server.start().await?;
    Ok(server)
}

/// A process of Patroni with its PostgreSQL server.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: &'static str,
    pub(super) sql_port: Port,
    pub(super) api_port: Port,
    process: Process,
    _folder: Folder,
}

impl Node {
    fn start(name: &'static str, etcd_port: u16) -> Result<Self, Error> {
        let program = find_program(&["patroni"], &[]).ok_or(MISSING)?;
        let account = Account::unprivileged("postgres")?;
        let folder = Folder::create("patroni")?;
        if let Some(account) = &account {
            account.own(folder.path())?;
        }

        let sql_port = Port::claim()?;
        let api_port = Port::claim()?;
        let settings = format!(
            include_str!("patroni.yml"),
            name = name,
            etcd_port = etcd_port,
            sql_port = sql_port.number(),
            api_port = api_port.number(),
            folder = folder.path().display(),
            bin = bin_folder()?.display(),
        );
        let file = folder.path().join("patroni.yml");
        fs::write(&file, settings).map_err(Error::io("writing the settings of Patroni"))?;

        let process = Process::new(Launch::new(program, folder.path()).arg(file).account(account.as_ref()));
        process.start()?;
        Ok(Self { name, sql_port, api_port, process, _folder: folder })
    }

    /// Returns whether the health check at `path` succeeds.
    async fn has_role(&self, path: &str) -> bool {
        self.request(&format!("GET {path}"), "").await.is_ok()
    }

    async fn wait_for_role(&self, path: &str) -> Result<(), Error> {
        let what = format!("{path} on the node `{}`", self.name);
        let waited = wait_until(DEADLINE, what, async || self.has_role(path).await).await;
        waited.map_err(|error| Error::Start {
            server: "Patroni",
            reason: error.to_string(),
            log: self.process.log_end(),
        })
    }

    /// Sends a request to Patroni's REST API, and fails unless the status is 200.
    async fn request(&self, method_and_path: &str, body: &str) -> Result<(), Error> {
        let exchange = async {
            let mut stream = TcpStream::connect(("127.0.0.1", self.api_port.number())).await?;
            let request =
                format!("{method_and_path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            stream.write_all(request.as_bytes()).await?;

            let mut reply = String::new();
            stream.read_to_string(&mut reply).await.map(|_| reply)
        };

        let reply = exchange.await.map_err(Error::io("asking Patroni"))?;
        if reply.split(' ').nth(1) == Some("200") {
            Ok(())
        } else {
            Err(Error::Answer { asked: method_and_path.to_owned(), answer: reply })
        }
    }
}

impl Drop for Node {
    /// Lets Patroni stop its PostgreSQL server, which is no child process and would survive a kill.
    fn drop(&mut self) {
        let Some(id) = self.process.id().filter(|_| self.process.ended().is_none()) else { return };
        let _ = signal::send(id, Signal::Terminate);

        let start = Instant::now();
        while self.process.ended().is_none() && start.elapsed() < Duration::from_secs(30) {
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}
