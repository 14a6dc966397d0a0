//! The `payment` workload, which compares `#[zk_lock(transactional)]` with hand-written locking.
//!
//! A payment reads a row and writes it back. `databases` defines the variants of a payment for each
//! database, `measure` runs them in turns under each load, and `page` formats the results.

mod databases;
mod measure;
mod page;

use anyhow::Context as _;

use crate::{bench::Bench, report};

/// The number of rows in each table, which is also the number of lock paths.
const ACCOUNTS: i64 = 1_000;

/// The number of concurrent tasks. The pools have the same size, so no task waits for a connection.
const TASKS: u32 = 20;

/// The loads, each with its number of tasks, its number of accounts and its label.
const LOADS: [(u32, i64, &str); 3] =
    [(1, ACCOUNTS, "1 task"), (TASKS, ACCOUNTS, "20 tasks, 1,000 keys"), (TASKS, 1, "20 tasks, 1 key")];

/// The store that holds the locks. With ZooKeeper, the accounts are in PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Store {
    Postgres,
    Zookeeper,
    Mariadb,
    Sqlite,
}

pub(super) async fn run(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let plan = bench.plan;
    let mut comparisons = Vec::new();
    if plan.stores.contains(&Store::Postgres) || plan.stores.contains(&Store::Zookeeper) {
        comparisons.push(databases::postgres(bench).await?);
    }
    if plan.stores.contains(&Store::Mariadb) {
        comparisons.push(databases::mariadb(bench).await?);
    }
    if plan.stores.contains(&Store::Sqlite) {
        comparisons.push(databases::sqlite(bench).await?);
    }
    let tables = page::tables(&comparisons);
    print!("{tables}");
    let Some(out) = &plan.payments_out else { return Ok(()) };
    std::fs::write(out, page::page(bench, &comparisons))
        .with_context(|| format!("writing {}", out.display()))?;
    report::write_to_target("payment-tables.md", &tables)
}
