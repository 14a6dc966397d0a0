//! The workloads, one per module.
//!
//! Most workloads list their contestants and pass a closure to `Bench::rounds`, which runs it for
//! each contestant in each round and records the samples. `macros` and `transaction` measure calls
//! inside the benchmark's own process. `payment`, `redis` and `limits` also start their own
//! servers and format their own tables. `store` is not a workload: it starts those servers for
//! `payment` and `limits`.

mod cold;
mod drain;
mod handover;
mod limits;
mod macros;
mod one_path;
mod paths;
mod payment;
mod processes;
mod redis;
mod rss;
mod scale;
mod serial;
mod store;
mod transaction;

use std::fmt;

pub(crate) use self::{
    drain::WAITERS as DRAINED, handover::WAITERS as HANDOVER_WAITERS, one_path::TASKS as ONE_PATH_TASKS,
    paths::TASKS as PATHS_TASKS, processes::SIZE as PROCESSES_TASKS, rss::LOCKS as KEPT, store::Store,
};

use crate::bench::Bench;

/// A workload that can be selected on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    Serial,
    Cold,
    Paths,
    OnePath,
    Processes,
    Handover,
    Drain,
    Rss,
    Macro,
    Transaction,
    Payment,
    Redis,
    Scale,
    Limits,
}

impl Workload {
    pub(crate) const ALL: [Self; 14] = [
        Self::Serial,
        Self::Cold,
        Self::Paths,
        Self::OnePath,
        Self::Processes,
        Self::Handover,
        Self::Drain,
        Self::Rss,
        Self::Macro,
        Self::Transaction,
        Self::Payment,
        Self::Redis,
        Self::Scale,
        Self::Limits,
    ];

    /// Returns the workload's name on the command line.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Serial => "serial",
            Self::Cold => "cold",
            Self::Paths => "paths",
            Self::OnePath => "one-path",
            Self::Processes => "processes",
            Self::Handover => "handover",
            Self::Drain => "drain",
            Self::Rss => "rss",
            Self::Macro => "macro",
            Self::Transaction => "transaction",
            Self::Payment => "payment",
            Self::Redis => "redis",
            Self::Scale => "scale",
            Self::Limits => "limits",
        }
    }

    pub(crate) fn about(self) -> &'static str {
        match self {
            Self::Serial => "one task on one path, both back to back and idle",
            Self::Cold => "one task, with a new path for each cycle",
            Self::Paths => "64 tasks in one session, each on its own path",
            Self::OnePath => "64 tasks in one session on one path; FIFO is checked",
            Self::Processes => "4 processes with 8 tasks each on one path",
            Self::Handover => {
                "latency from the release in one process to the grant in another, with 2 and 100 waiters"
            }
            Self::Drain => "time and requests to drain 500 waiters in 4 processes",
            Self::Rss => "memory of 10,000 held locks",
            Self::Macro => "the overhead of #[zk_lock], with in-memory locks",
            Self::Transaction => "`transactional` compared with a plain sqlx transaction on PostgreSQL",
            Self::Payment => "reading and updating a row, with hand-written locking and with zklock",
            Self::Redis => "zklock on Redis, compared with SET NX and the rslock crate",
            Self::Scale => "1 to 4,096 tasks, queues of 1 to 10,000, 0 to 10,000 held locks",
            Self::Limits => "on each store: 100 idle processes, 10,000 waiters and 100,000 held locks",
        }
    }

    /// Returns the size of the teams that this workload reuses from earlier workloads, or 0 if it
    /// reuses none.
    pub(crate) fn processes(self) -> usize {
        match self {
            Self::Serial | Self::Cold | Self::Paths | Self::OnePath | Self::Scale => 1,
            Self::Processes | Self::Handover | Self::Drain => 4,
            Self::Rss | Self::Macro | Self::Transaction | Self::Payment | Self::Redis | Self::Limits => 0,
        }
    }

    /// Returns `true` if the ZooKeeper servers must be warmed up before this workload. `Payment`
    /// warms them up itself if it uses them, and `Limits` has a short warm-up of its own.
    pub(crate) fn is_on_servers(self) -> bool {
        !matches!(self, Self::Macro | Self::Payment | Self::Redis | Self::Limits)
    }

    /// Returns `true` if this workload is worth repeating on setups other than the main one.
    pub(crate) fn is_on_all_setups(self) -> bool {
        !matches!(
            self,
            Self::Drain
                | Self::Rss
                | Self::Macro
                | Self::Transaction
                | Self::Payment
                | Self::Redis
                | Self::Scale
                | Self::Limits
        )
    }

    pub(crate) async fn run(self, bench: &mut Bench<'_>) -> anyhow::Result<()> {
        match self {
            Self::Serial => serial::run(bench).await,
            Self::Cold => cold::run(bench).await,
            Self::Paths => paths::run(bench).await,
            Self::OnePath => one_path::run(bench).await,
            Self::Processes => processes::run(bench).await,
            Self::Handover => handover::run(bench).await,
            Self::Drain => drain::run(bench).await,
            Self::Rss => rss::run(bench).await,
            Self::Macro => macros::run(bench).await,
            Self::Transaction => transaction::run(bench).await,
            Self::Payment => payment::run(bench).await,
            Self::Redis => redis::run(bench.round_count(), bench.time()).await,
            Self::Scale => scale::run(bench).await,
            Self::Limits => limits::run(bench).await,
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}
