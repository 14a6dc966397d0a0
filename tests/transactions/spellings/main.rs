//! One table of tests, which asks the same questions of every way to write a locked call.
//!
//! A *cell* of the table is a database, a lock store, a spelling and a question. `table` defines those
//! axes and selects the cells to run, and `differences` lists the cells that are meant to behave
//! differently. `service` writes one request in each spelling, and `questions` sends such requests to
//! the two instances of a `Site`. CONTRIBUTING.md explains how to run all cells, or a single one.

mod differences;
#[macro_use]
mod kinds;
mod many_waiters;
mod passwords;
mod questions;
mod request;
mod servers;
mod service;
mod site;
mod table;

use std::time::Instant;

use anyhow::{Result, ensure};

use crate::{
    differences::Difference,
    servers::Addresses,
    table::{Cell, Database, Spelling, Store},
};

/// Defines one test for each store, which runs the selected cells of that store and `$database`. The cells
/// with a transaction of the application have their own tests below.
macro_rules! tests {
    ($module:ident, $database:ident $(, #[$attribute:meta])?) => {
        mod $module {
            tests!(@one locks_in_the_database, $database, Database $(, #[$attribute])?);
            tests!(@one locks_on_zookeeper, $database, ZooKeeper $(, #[$attribute])?);
            tests!(@one locks_in_redis, $database, Redis $(, #[$attribute])?);
        }
    };
    (@one $name:ident, $database:ident, $store:ident $(, #[$attribute:meta])?) => {
        #[tokio::test]
        $(#[$attribute])?
        async fn $name() -> anyhow::Result<()> {
            crate::run(crate::Database::$database, crate::Store::$store, |cell| !cell.needs_takeover()).await
        }
    };
}

tests!(postgres, Postgres);
tests!(mariadb, MariaDb);
tests!(mariadb_snapshot_isolation, MariaDbSnapshotIsolation);
tests!(sqlite, Sqlite);
tests!(on_mysql, MySql, #[ignore = "needs MySQL; run scripts/test --mysql"]);

#[tokio::test]
async fn joined_calls_in_transactions_of_the_application() -> Result<()> {
    run(Database::Postgres, Store::Database, |cell| {
        matches!(cell.spelling, Spelling::Joined | Spelling::JoinedOnce)
    })
    .await
}

#[tokio::test]
async fn until_commit_in_transactions_of_the_application() -> Result<()> {
    use Spelling::{Method, UntilCommit, UntilCommitOnce};
    run(Database::Postgres, Store::Database, |cell| {
        matches!(cell.spelling, UntilCommit | UntilCommitOnce | Method)
    })
    .await
}

#[tokio::test]
async fn calls_behind_transactions_of_the_application() -> Result<()> {
    run(Database::Postgres, Store::Database, |cell| {
        cell.needs_takeover() && !cell.spelling.is_in_application()
    })
    .await
}

/// Runs cells one after another. Prints a line for each, and repeats the failed ones in its error.
async fn run(database: Database, store: Store, is_wanted: fn(Cell) -> bool) -> Result<()> {
    let mut cells = table::selected()?;
    cells.retain(|&cell| cell.database == database && cell.store == store && is_wanted(cell));
    if cells.is_empty() {
        ensure!(table::is_narrowed(), "the default selection has no cell for this test");
        return Ok(());
    }
    let addresses = Addresses::create(database, store).await?;
    let mut failures = Vec::new();
    for &cell in &cells {
        let start = Instant::now();
        match outcome(cell, &addresses).await {
            Ok(outcome) => println!("cell {cell}: {outcome} ({:.1?})", start.elapsed()),
            Err(error) => {
                let error = format!("{error:#}").replace('\n', " ");
                println!("cell {cell}: FAILED ({:.1?}): {error}", start.elapsed());
                failures.push(format!("{cell}: {error}"));
            }
        }
    }
    ensure!(
        failures.is_empty(),
        "{} of {} cells failed:\n{}",
        failures.len(),
        cells.len(),
        failures.join("\n")
    );
    Ok(())
}

async fn outcome(cell: Cell, addresses: &Addresses) -> Result<String> {
    Ok(match cell.difference() {
        Some((Difference::Skipped, reason)) => format!("skipped, because {reason}"),
        Some((_, reason)) => {
            questions::ask(cell, addresses).await?;
            format!("ok, but {reason}")
        }
        None => {
            questions::ask(cell, addresses).await?;
            "ok".to_owned()
        }
    })
}
