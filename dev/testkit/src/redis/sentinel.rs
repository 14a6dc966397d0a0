use std::fs;

use tokio::sync::OnceCell;

use super::Redis;
use crate::error::Error;

/// A primary, one replica and three sentinels that watch them under the name `locks`.
///
/// The sentinels wait a minute before they consider a server dead, so that a busy machine causes no
/// failover. Call [`detect_failures`](Self::detect_failures) before killing the primary.
#[derive(Debug)]
pub struct RedisSentinel {
    /// The server that starts as the primary.
    pub primary: Redis,
    /// The server that starts as the replica.
    pub replica: Redis,
    /// The three sentinels. Their quorum is two.
    pub sentinels: Vec<Redis>,
}

impl RedisSentinel {
    /// Starts all servers, and waits until the sentinels know the replica and each other.
    pub async fn start() -> Result<Self, Error> {
        let primary = Redis::start(&[]).await?;
        let port = primary.port();
        let replica = Redis::start(&["--replicaof", "127.0.0.1", &port.to_string()]).await?;
        // A sentinel that misses the replica in its first `INFO` asks again only after ten seconds.
        primary.wait_for("INFO replication", "state=online").await?;
        let settings = format!(
            "sentinel monitor locks 127.0.0.1 {port} 2\n\
             sentinel down-after-milliseconds locks 60000\n\
             sentinel failover-timeout locks 5000"
        );
        let mut sentinels = Vec::new();
        for _ in 0..3 {
            sentinels.push(Redis::start_sentinel("port", &settings).await?);
        }
        for sentinel in &sentinels {
            sentinel.wait_for("SENTINEL MASTER locks", "num-other-sentinels\n2").await?;
            sentinel.wait_for("SENTINEL REPLICAS locks", "master-link-status\nok").await?;
        }
        Ok(Self { primary, replica, sentinels })
    }

    /// Returns the set-up that all tests of this process share.
    pub async fn shared() -> Result<&'static Self, Error> {
        static SHARED: OnceCell<RedisSentinel> = OnceCell::const_new();
        SHARED.get_or_try_init(Self::start).await
    }

    /// Returns the URL of database 0.
    pub fn url(&self) -> String {
        let hosts: Vec<_> =
            self.sentinels.iter().map(|sentinel| format!("127.0.0.1:{}", sentinel.port())).collect();
        format!("redis+sentinel://{}/locks", hosts.join(","))
    }

    /// Returns the URL of a [backdated](Redis::backdate) database that no other caller receives.
    pub fn new_store(&self) -> Result<String, Error> {
        let url = self.primary.new_database();
        self.primary.backdate(&url)?;
        Ok(url.replace(&self.primary.url(), &self.url()))
    }

    /// Makes the sentinels consider a server dead after two seconds without an answer.
    pub fn detect_failures(&self) -> Result<(), Error> {
        let command = "SENTINEL SET locks down-after-milliseconds 2000";
        self.sentinels.iter().try_for_each(|sentinel| sentinel.command(command).map(drop))
    }
}

impl Redis {
    /// Starts a sentinel. `port_option` is `port` or `tls-port`, and `settings` has the other lines
    /// of its configuration file, which must monitor at least one master.
    pub async fn start_sentinel(port_option: &str, settings: &str) -> Result<Self, Error> {
        Self::launch("+monitor", |launch, folder, port| {
            let file = folder.join("sentinel.conf");
            fs::write(&file, format!("bind 127.0.0.1\nport 0\n{port_option} {port}\n{settings}\n"))
                .map_err(Error::io("writing the configuration of a sentinel"))?;
            Ok(launch.arg(file).arg("--sentinel"))
        })
        .await
    }
}
