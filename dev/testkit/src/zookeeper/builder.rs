use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::time::Duration;

use super::ZooKeeper;
use super::install::Install;
use crate::error::Error;
use crate::server::Launch;

/// The settings of a ZooKeeper server, created by [`ZooKeeper::builder`].
///
/// They do not apply to an external server selected by `ZKLOCK_TEST_ZOOKEEPER`.
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until `start` is called"]
pub struct ZooKeeperBuilder {
    tick_time: Duration,
    min_session_timeout: Option<Duration>,
    max_session_timeout: Duration,
    fsync: bool,
    config: Vec<String>,
    java: Vec<String>,
}

impl Default for ZooKeeperBuilder {
    fn default() -> Self {
        Self {
            tick_time: Duration::from_millis(500),
            min_session_timeout: None,
            max_session_timeout: Duration::from_mins(1),
            fsync: false,
            config: Vec::new(),
            java: Vec::new(),
        }
    }
}

impl ZooKeeperBuilder {
    /// Sets the server's `tickTime`, in whole milliseconds. The default is 500 ms, where ZooKeeper
    /// normally uses 2 s or 3 s. Sessions expire on tick boundaries, so a short tick makes tests
    /// faster.
    pub fn tick_time(mut self, tick: Duration) -> Self {
        self.tick_time = tick;
        self
    }

    /// Sets the shortest session timeout that the server grants. The default is two ticks.
    pub fn min_session_timeout(mut self, timeout: Duration) -> Self {
        self.min_session_timeout = Some(timeout);
        self
    }

    /// Sets the longest session timeout that the server grants. The default is 60 s.
    pub fn max_session_timeout(mut self, timeout: Duration) -> Self {
        self.max_session_timeout = timeout;
        self
    }

    /// Sets whether each transaction is flushed to disk before the server replies. The default is
    /// `false`, which is about twice as fast. Data survives [`ZooKeeper::kill`] either way, because
    /// the operating system keeps running.
    pub fn fsync(mut self, fsync: bool) -> Self {
        self.fsync = fsync;
        self
    }

    /// Sets the maximum size of a request or reply in bytes (`jute.maxbuffer`). The default is
    /// ZooKeeper's own, 1 MiB.
    pub fn jute_max_buffer(self, bytes: u32) -> Self {
        self.java_option(format!("-Djute.maxbuffer={bytes}"))
    }

    /// Sets the maximum number of connections per client address (`maxClientCnxns`). The default is
    /// 0, which means no limit.
    pub fn max_client_connections(self, connections: u32) -> Self {
        self.config_line(format!("maxClientCnxns={connections}"))
    }

    /// Sets whether nodes with a time to live are allowed (`extendedTypesEnabled`). The default is
    /// `true`, unlike in ZooKeeper.
    pub fn extended_types(self, enabled: bool) -> Self {
        self.config_line(format!("extendedTypesEnabled={enabled}"))
    }

    /// Adds a line to `zoo.cfg`. If two lines set the same key, the later one wins.
    pub fn config_line(mut self, line: impl Into<String>) -> Self {
        self.config.push(line.into());
        self
    }

    /// Adds an option for the JVM, such as `-Dznode.container.checkIntervalMs=1000`. If two options
    /// conflict, the later one wins.
    pub fn java_option(mut self, option: impl Into<String>) -> Self {
        self.java.push(option.into());
        self
    }

    /// Starts the server and waits until it serves clients.
    pub async fn start(self) -> Result<ZooKeeper, Error> {
        ZooKeeper::start_with(&self).await
    }

    /// Writes `zoo.cfg` into `folder` and returns the command that starts the server with it.
    pub(crate) fn launch(&self, folder: &Path, port: u16, more: &[String]) -> Result<Launch, Error> {
        let install = Install::find()?;
        let config = folder.join("zoo.cfg");
        fs::write(&config, self.config(folder, port, more)).map_err(Error::io("writing zoo.cfg"))?;
        Ok(Launch::new(install.java, folder)
            .args([
                // Favor a fast start and little memory, because a dozen servers may share two
                // cores.
                "-Xmx256m",
                "-XX:+UseSerialGC",
                "-XX:TieredStopAtLevel=1",
                "-Xshare:auto",
                "-XX:-UsePerfData",
                "-Djava.net.preferIPv4Stack=true",
                "-Djava.io.tmpdir=.",
                "-Dorg.slf4j.simpleLogger.defaultLogLevel=info",
                "-Dorg.slf4j.simpleLogger.showDateTime=true",
                "-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS",
                "-Dzookeeper.jmx.log4j.disable=true",
                // ZooKeeper preallocates its transaction log in blocks of this many KiB.
                "-Dzookeeper.preAllocSize=256",
            ])
            .arg(format!("-Dzookeeper.forceSync={}", if self.fsync { "yes" } else { "no" }))
            .args(&self.java)
            .arg("-cp")
            .arg(install.class_path)
            .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
            .arg(config))
    }

    fn config(&self, folder: &Path, port: u16, more: &[String]) -> String {
        let mut text = String::new();
        let mut line = |name: &str, value: &dyn std::fmt::Display| {
            // Writing to a `String` cannot fail.
            let _ = writeln!(text, "{name}={value}");
        };
        line("dataDir", &folder.join("data").display());
        line("clientPort", &port);
        line("clientPortAddress", &"127.0.0.1");
        line("tickTime", &self.tick_time.as_millis());
        line("minSessionTimeout", &self.min_session_timeout.unwrap_or(self.tick_time * 2).as_millis());
        line("maxSessionTimeout", &self.max_session_timeout.as_millis());
        line("maxClientCnxns", &0);
        line("extendedTypesEnabled", &true);
        line("admin.enableServer", &false);
        line("4lw.commands.whitelist", &"*");
        for line in more.iter().chain(&self.config) {
            text.push_str(line);
            text.push('\n');
        }
        text
    }
}
