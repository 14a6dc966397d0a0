use std::path::Path;
use std::time::{Duration, Instant};

use super::{folder::Folder, process::Process};
use crate::error::Error;
use crate::port::Port;

/// The time limit for a server to start. Starting usually takes less than a second.
const START_DEADLINE: Duration = Duration::from_mins(1);

/// A server process that this crate started, and that reports readiness in its log.
#[derive(Debug)]
pub(crate) struct Server {
    name: &'static str,
    // Fields are dropped in order, so the process is killed before its folder is removed.
    process: Process,
    folder: Folder,
    port: Port,
    /// The text that the server writes to its log each time it becomes ready.
    ready: &'static str,
}

impl Server {
    pub(crate) fn new(
        name: &'static str,
        process: Process,
        folder: Folder,
        port: Port,
        ready: &'static str,
    ) -> Self {
        Self { name, process, folder, port, ready }
    }

    pub(crate) fn process(&self) -> &Process {
        &self.process
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) fn port(&self) -> u16 {
        self.port.number()
    }

    /// Starts the server if it is not running, and waits until its log reports that it is ready.
    ///
    /// Connecting to the port would prove less, because another server might be listening there.
    pub(crate) async fn start(&self) -> Result<(), Error> {
        let came_up_before = self.came_up();
        self.process.start()?;
        let start = Instant::now();
        while self.came_up() == came_up_before {
            if let Some(status) = self.process.ended() {
                return Err(self.failed(format!("it exited with {status}")));
            }
            if start.elapsed() > START_DEADLINE {
                return Err(self.failed(format!("it was not ready within {START_DEADLINE:?}")));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    pub(crate) async fn restart(&self) -> Result<(), Error> {
        self.process.kill()?;
        self.start().await
    }

    fn came_up(&self) -> usize {
        self.process.log().matches(self.ready).count()
    }

    fn failed(&self, reason: String) -> Error {
        Error::Start { server: self.name, reason, log: self.process.log_end() }
    }
}

/// Returns `true` if the server failed to start because another process had taken its port.
pub(crate) fn port_was_taken(error: &Error) -> bool {
    matches!(error, Error::Start { log, .. } if log.contains("Address already in use"))
}
