//! The `payment` workload, which compares `#[zk_lock(transactional)]` with hand-written locking.
//!
//! A payment reads a row and writes it back. `databases` defines the variants of a payment for each
//! database, and `measure` runs them in rounds under each `Load`. `delay` makes a server seem
//! farther away. `page` formats the results and compares them with the `targets`.

mod databases;
mod delay;
mod measure;
mod page;
mod targets;

use anyhow::{Context as _, ensure};

use super::Store;
use crate::{bench::Bench, report};

/// The number of rows in the table of accounts, which is also the number of known paths.
const ACCOUNTS: i64 = 1_000;

/// The number of concurrent tasks. The pools have the same size, so no task waits for a connection.
const TASKS: u32 = 20;

// The names of the variants that the targets refer to.
const BY_HAND: &str = "by hand";
const ZKLOCK: &str = "zklock";
const ONCE: &str = "zklock with `once`";
const ON_ZOOKEEPER: &str = "zklock on ZooKeeper";

/// How many tasks make payments, and which paths they lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Load {
    SerialNew,
    SerialKnown,
    ParallelNew,
    ParallelKnown,
    OnePath,
    OnePathDelayed,
}

impl Load {
    /// The loads that run on every database. A load on new paths is next to the load on known paths
    /// that it is compared with, so that little time passes between the two.
    const DIRECT: [Self; 5] =
        [Self::SerialNew, Self::SerialKnown, Self::ParallelNew, Self::ParallelKnown, Self::OnePath];

    fn name(self) -> &'static str {
        match self {
            Self::SerialNew => "1 task, new paths",
            Self::SerialKnown => "1 task, known paths",
            Self::ParallelNew => "20 tasks, new paths",
            Self::ParallelKnown => "20 tasks, 1,000 known paths",
            Self::OnePath => "20 tasks, one path",
            Self::OnePathDelayed => "20 tasks, one path, 0.5 ms added",
        }
    }
}

pub(super) async fn run(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let plan = bench.plan;
    let mut comparisons = Vec::new();
    for store in Store::DATABASES.into_iter().filter(|store| plan.stores.contains(store)) {
        let Some(started) = store.start(bench).await? else { continue };
        let comparison = match store {
            Store::Postgres => databases::postgres(bench, &started.url).await,
            Store::Sqlite => databases::sqlite(bench, &started.url).await,
            _ => databases::mysql(bench, store, &started.url).await,
        };
        let comparison = comparison.context(store.name())?;
        print!("{}", page::section(&comparison));
        comparisons.push(comparison);
    }
    ensure!(!comparisons.is_empty(), "no database was measured; select one, such as `--store postgres`");
    let Some(out) = &plan.payments_out else { return Ok(()) };
    std::fs::write(out, page::page(bench, &comparisons))
        .with_context(|| format!("writing {}", out.display()))?;
    report::write_to_target("payment-tables.md", &page::processor_times(&comparisons))
}
