//! The servers that the contestants connect to.
//!
//! `Servers` runs the ZooKeeper server or ensemble of one `Setup`, which most contestants share.
//! `side` starts Redis, etcd or PostgreSQL for the contestants that need them. `compilers` measures
//! the JIT activity of the ZooKeeper servers, which shows when they have warmed up.

mod compilers;
mod side;

use std::fmt;

use anyhow::Context as _;
use zklock_testkit::{Ensemble, ZooKeeper, ZooKeeperBuilder};

use self::compilers::Compilers;
pub(crate) use self::side::SideServer;
use crate::contestant::Contestant;

/// A configuration of the ZooKeeper servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Setup {
    pub(crate) size: Size,
    /// Whether each transaction is flushed to disk before the server replies.
    pub(crate) fsync: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Size {
    One,
    Three,
}

impl Setup {
    /// The setup on which the targets are measured.
    pub(crate) const MAIN: Self = Self { size: Size::One, fsync: true };
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.size {
            Size::One => "one server",
            Size::Three => "ensemble of three",
        })?;
        f.write_str(if self.fsync { ", fsync" } else { ", no fsync" })
    }
}

/// The running ZooKeeper servers of one setup.
pub(crate) struct Servers {
    running: Running,
}

enum Running {
    One(ZooKeeper),
    Three(Ensemble),
}

impl Servers {
    pub(crate) async fn start(setup: Setup) -> anyhow::Result<Self> {
        let settings = as_in_production().fsync(setup.fsync);
        let running = match setup.size {
            Size::One => Running::One(settings.start().await?),
            Size::Three => Running::Three(Ensemble::start_with(3, &settings).await?),
        };
        Ok(Self { running })
    }

    /// Creates a root node for a contestant and returns its address as
    /// `host:port,host:port/chroot`.
    pub(crate) async fn chroot(&self, contestant: Contestant) -> anyhow::Result<String> {
        let chroot = self.first().chroot(&contestant.word()).await?;
        let addresses: Vec<_> = self.members().map(ZooKeeper::connect_string).collect();
        Ok(chroot.via(addresses.join(",")).to_string())
    }

    /// Returns the CPU time that the servers' JIT compilers have used so far.
    pub(crate) fn compilers(&self) -> Compilers {
        Compilers::of(self.members().filter_map(ZooKeeper::process_id))
    }

    /// Returns how many requests the servers have received from clients.
    pub(crate) async fn requests(&self) -> anyhow::Result<u64> {
        let mut sum = 0;
        for member in self.members() {
            sum += member.metric("zk_packets_received").await?;
        }
        Ok(sum)
    }

    /// Returns the names of the children of `path`, under the chroot in `address`.
    pub(crate) async fn children(&self, address: &str, path: &str) -> anyhow::Result<Vec<String>> {
        let (_, chroot) = address.split_once('/').context("the address has no chroot")?;
        Ok(self.first().children(&format!("/{chroot}{path}")).await?)
    }

    fn first(&self) -> &ZooKeeper {
        match &self.running {
            Running::One(server) => server,
            Running::Three(ensemble) => ensemble.member(0),
        }
    }

    fn members(&self) -> impl Iterator<Item = &ZooKeeper> {
        let count = match &self.running {
            Running::One(_) => 1,
            Running::Three(ensemble) => ensemble.len(),
        };
        (0..count).map(|member| match &self.running {
            Running::One(server) => server,
            Running::Three(ensemble) => ensemble.member(member),
        })
    }
}

/// Returns settings close to ZooKeeper's defaults, because the testkit's own settings favor a fast
/// start and little memory. The session timeouts and the garbage collector remain those of the
/// testkit.
fn as_in_production() -> ZooKeeperBuilder {
    ZooKeeper::builder()
        .java_option("-Xmx1g")
        .java_option("-XX:TieredStopAtLevel=4")
        .java_option("-Dzookeeper.preAllocSize=65536")
        // The list of children of a queue with 10,000 waiters must fit into one reply.
        .jute_max_buffer(8 << 20)
}
