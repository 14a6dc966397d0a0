//! A payment reads a row and writes it back: under a lock written by hand, and under zklock.

mod databases;
mod measure;
mod page;

use anyhow::Context as _;

use crate::bench::Bench;

/// Rows, and so paths, of each table.
const ACCOUNTS: i64 = 1_000;

/// Also the size of the pools: no task waits for a connection.
const TASKS: u32 = 20;

/// Tasks, accounts, and the name in tables.
const LOADS: [(u32, i64, &str); 3] =
    [(1, ACCOUNTS, "1 task"), (TASKS, ACCOUNTS, "20 tasks, 1,000 keys"), (TASKS, 1, "20 tasks, 1 key")];

/// Where the locks live. With ZooKeeper the data is in PostgreSQL.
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
    print!("{}", page::tables(&comparisons));
    let Some(out) = &plan.payments_out else { return Ok(()) };
    std::fs::write(out, page::page(bench, &comparisons)).with_context(|| format!("writing {}", out.display()))
}
