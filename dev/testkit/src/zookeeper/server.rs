use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::builder::ZooKeeperBuilder;
use super::words;
use crate::error::Error;
use crate::port::Port;
use crate::server::{Folder, Process};

/// A ZooKeeper process that this crate started, either standalone or as a member of an ensemble.
#[derive(Debug)]
pub(crate) struct Server {
    // Fields are dropped in order, so the process is killed before its folder is removed.
    process: Process,
    folder: Folder,
    port: Port,
}

impl Server {
    /// Starts a server. For a member of an ensemble, `id` is its server id and `more` holds the
    /// `zoo.cfg` lines that describe the ensemble.
    pub(crate) fn spawn(
        settings: &ZooKeeperBuilder,
        port: Port,
        id: Option<usize>,
        more: &[String],
    ) -> Result<Self, Error> {
        let folder = Folder::create("zookeeper")?;
        let server = Self {
            process: Process::new(settings.launch(folder.path(), port.number(), more)?),
            folder,
            port,
        };
        server.create_data(id)?;
        server.process.start()?;
        Ok(server)
    }

    pub(crate) fn process(&self) -> &Process {
        &self.process
    }

    pub(crate) fn port(&self) -> u16 {
        self.port.number()
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// Deletes the data of a stopped server, but keeps its server id in the ensemble (`myid`).
    pub(crate) fn wipe(&self) -> Result<(), Error> {
        let data = self.data();
        let id = fs::read_to_string(data.join("myid")).ok().and_then(|id| id.trim().parse().ok());
        fs::remove_dir_all(&data).map_err(Error::io(format!("removing {}", data.display())))?;
        self.create_data(id)
    }

    /// Waits until the server serves clients, in any role.
    pub(crate) async fn serves(&self, deadline: Duration) -> Result<(), Error> {
        let start = Instant::now();
        let address = format!("127.0.0.1:{}", self.port());
        loop {
            if let Some(status) = self.process.ended() {
                return Err(self.failed(format!("it exited with {status}")));
            }
            // Another server might be listening on the port. The reply to `conf` contains the data
            // folder, which shows whether the server is this one.
            if let Ok(answer) = words::ask(&address, "conf").await
                && answer.contains(&*self.folder.path().to_string_lossy())
                && let Ok(answer) = words::ask(&address, "srvr").await
                && words::Mode::from_srvr(&answer).is_some()
            {
                if let Some(version) = words::too_old(&answer) {
                    return Err(self.failed(format!(
                        "version {version} is too old, because container nodes need 3.5.3; set ZOOKEEPER_HOME \
                         to the folder of a newer release"
                    )));
                }
                return Ok(());
            }
            if start.elapsed() > deadline {
                return Err(self.failed(format!("it did not serve clients within {deadline:?}")));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    fn failed(&self, reason: String) -> Error {
        Error::Start { server: "ZooKeeper", reason, log: self.process.log_end() }
    }

    fn create_data(&self, id: Option<usize>) -> Result<(), Error> {
        let data = self.data();
        fs::create_dir(&data).map_err(Error::io(format!("creating {}", data.display())))?;
        if let Some(id) = id {
            fs::write(data.join("myid"), id.to_string()).map_err(Error::io("writing myid"))?;
        }
        Ok(())
    }
}
