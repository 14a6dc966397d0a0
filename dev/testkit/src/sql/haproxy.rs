use std::fs;
use std::time::Duration;

use tokio::net::TcpStream;

use super::patroni::Patroni;
use crate::error::Error;
use crate::port::Port;
use crate::server::{Folder, Launch, Process, find_program};
use crate::wait::wait_until;

const MISSING: Error =
    Error::NotInstalled { what: "HAProxy", how: "run `scripts/install-servers --patroni`" };

const DEADLINE: Duration = Duration::from_mins(1);

/// `HAProxy`, which leads its clients to the primary of a [`Patroni`] cluster.
#[derive(Debug)]
pub struct Haproxy {
    process: Process,
    launch: Launch,
    port: Port,
    _folder: Folder,
}

impl Haproxy {
    /// Starts the proxy, and waits until it knows which server is the standby.
    pub async fn start(cluster: &Patroni) -> Result<Self, Error> {
        let program = find_program(&["haproxy"], &[]).ok_or(MISSING)?;
        let folder = Folder::create("haproxy")?;
        let port = Port::claim()?;

        let servers = cluster.nodes.each_ref().map(|node| {
            let sql_port = node.sql_port.number();
            format!("    server {} 127.0.0.1:{sql_port} check port {}", node.name, node.api_port.number())
        });
        let settings =
            format!(include_str!("haproxy.cfg"), port = port.number(), servers = servers.join("\n"));
        let file = folder.path().join("haproxy.cfg");
        fs::write(&file, settings).map_err(Error::io("writing the settings of HAProxy"))?;

        let launch = Launch::new(program, folder.path()).args(["-db", "-f"]).arg(file);
        let process = Process::new(launch.clone());
        process.start()?;

        let is_ready = async || {
            process.log().contains("is DOWN")
                && TcpStream::connect(("127.0.0.1", port.number())).await.is_ok()
        };
        let waited = wait_until(DEADLINE, "the first health checks", is_ready).await;
        waited.map_err(|error| Error::Start {
            server: "HAProxy",
            reason: error.to_string(),
            log: process.log_end(),
        })?;
        Ok(Self { process, launch, port, _folder: folder })
    }

    /// Returns the URL of the database `postgres`.
    pub fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres", self.port.number())
    }

    /// Hands the port over to a new process, and waits until the old one has closed its connections and ended.
    pub async fn reload(&mut self) -> Result<(), Error> {
        let old_id = self.process.id().map(|id| id.to_string());
        let successor = Process::new(self.launch.clone().arg("-sf").args(old_id));
        successor.start()?;

        let old = std::mem::replace(&mut self.process, successor);
        wait_until(DEADLINE, "the old process of HAProxy to end", async || old.ended().is_some()).await
    }
}
