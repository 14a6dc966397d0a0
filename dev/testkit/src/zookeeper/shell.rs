//! Runs ZooKeeper's own command line, so that tests can follow the steps in the manual.

use std::fs::{self, File};

use tokio::time::timeout;

use super::install::Install;
use super::{START_DEADLINE, ZooKeeper};
use crate::error::Error;
use crate::server::Folder;

impl ZooKeeper {
    /// Runs the lines of `script` in `zkCli.sh`, and returns its error output. A failed command does
    /// not stop the script.
    pub async fn shell(&self, script: &str) -> Result<String, Error> {
        let folder = Folder::create("zookeeper-shell")?;
        let file = folder.path().join("script");
        let input = fs::write(&file, format!("{script}\nquit\n")).and_then(|()| File::open(&file));

        let running = Install::java_client(Install::find()?.class_path)?
            .arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=off")
            .args(["org.apache.zookeeper.ZooKeeperMain", "-server", self.connect_string()])
            .stdin(input.map_err(Error::io("writing a script for zkCli.sh"))?)
            .output();
        let output = timeout(START_DEADLINE, running).await.unwrap_or_else(|late| Err(late.into()));
        Ok(String::from_utf8_lossy(&output.map_err(Error::io("running zkCli.sh"))?.stderr).into_owned())
    }
}
