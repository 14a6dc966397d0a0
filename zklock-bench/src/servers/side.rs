use std::{
    net::TcpListener,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};
use tokio::net::TcpStream;
use zklock_testkit::{Folder, Postgres};

use crate::contestant::Contestant;

/// A Redis, etcd or PostgreSQL server for one contestant. It is killed when dropped.
pub(crate) struct SideServer {
    address: String,
    _running: Running,
}

enum Running {
    // Fields are dropped in order, so the process is killed before its folder is removed.
    Child { _process: KillOnDrop, _folder: Folder },
    Postgres { _server: Box<Postgres> },
}

struct KillOnDrop(Child);

const DEADLINE: Duration = Duration::from_secs(30);

impl SideServer {
    /// Returns the address that the contestant connects to.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Starts the contestant's server with fsync on, to match ZooKeeper in the main setup.
    pub(crate) async fn start(contestant: Contestant) -> anyhow::Result<Self> {
        match contestant {
            Contestant::PostgresAdvisory => {
                let postgres = Postgres::builder().fsync(true).start().await?;
                Ok(Self {
                    address: postgres.url(),
                    _running: Running::Postgres { _server: Box::new(postgres) },
                })
            }
            Contestant::Redis => {
                let port = free_port()?.to_string();
                let args = [
                    "--port",
                    &port,
                    "--bind",
                    "127.0.0.1",
                    "--appendonly",
                    "yes",
                    "--appendfsync",
                    "always",
                ];
                Self::spawn("redis-server", &args, "--dir", &port).await
            }
            Contestant::Etcd => {
                let (port, peers) = (free_port()?.to_string(), free_port()?);
                let (clients, peers) =
                    (format!("http://127.0.0.1:{port}"), format!("http://127.0.0.1:{peers}"));
                let cluster = format!("default={peers}");
                let args = [
                    "--listen-client-urls",
                    &clients,
                    "--advertise-client-urls",
                    &clients,
                    "--listen-peer-urls",
                    &peers,
                    "--initial-advertise-peer-urls",
                    &peers,
                    "--initial-cluster",
                    &cluster,
                ];
                Self::spawn("etcd", &args, "--data-dir", &port).await
            }
            other => bail!("{other} has no server of its own"),
        }
    }

    /// Returns `true` if the server that `contestant` needs is installed.
    pub(crate) fn is_installed(contestant: Contestant) -> bool {
        match contestant {
            Contestant::Redis => in_path("redis-server"),
            Contestant::Etcd => in_path("etcd"),
            // The test suite needs ZooKeeper and PostgreSQL too, so assume that they are installed.
            _ => true,
        }
    }

    async fn spawn(program: &str, args: &[&str], folder_option: &str, port: &str) -> anyhow::Result<Self> {
        let folder = Folder::create(program)?;
        let mut child = Command::new(program)
            .args(args)
            .arg(folder_option)
            .arg(folder.path())
            // If the benchmark is killed, the testkit's watchdog finds this server by its working
            // directory and its null input.
            .current_dir(folder.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map(KillOnDrop)
            .with_context(|| format!("starting {program}"))?;
        let address = format!("127.0.0.1:{port}");
        let begun = Instant::now();
        while TcpStream::connect(&address).await.is_err() {
            if let Some(status) = child.0.try_wait()? {
                bail!("{program} exited with {status}; run `{program} {}` to see why", args.join(" "));
            }
            if begun.elapsed() > DEADLINE {
                bail!("{program} accepted no connection within {DEADLINE:?}");
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(Self { address, _running: Running::Child { _process: child, _folder: folder } })
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn free_port() -> anyhow::Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

fn in_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain([Path::new("/usr/sbin").into()])
        .any(|folder| folder.join(program).is_file())
}
