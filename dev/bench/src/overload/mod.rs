//! Measures how much a service commits when it gets more calls than its pool can serve.
//!
//! This file starts the servers and prints the tables. Each row is measured by a `service` in a child
//! process, so that its memory can be measured too.

mod service;

use std::process::Stdio;

use anyhow::{bail, ensure};
use tokio::process::Command;
use zklock_testkit::{MariaDb, Postgres};

pub(crate) use self::service::Service;
use crate::{
    curator, delay,
    measure::Rows,
    report::{print_header, print_row},
};

const COLUMNS: [&str; 7] =
    ["calls", "calm, commits/s", "load × 5", "MB", "load × 50", "MB", "refused after a stall, %"];

/// The name of a row, the service's arguments for it, and whether the locks are on ZooKeeper.
const ROWS: [(&str, &[&str], bool); 6] = [
    ("by hand", &["by-hand"], false),
    ("locks in the database", &["plain"], false),
    ("in the database, one key", &["plain", "--one-key"], false),
    ("in the database, `max_calls(128)`", &["plain", "--max-calls=128"], false),
    ("ZooKeeper, `retry` and `once`", &["retry-and-once"], true),
    ("ZooKeeper, one key", &["retry-and-once", "--one-key"], true),
];

pub(crate) async fn postgres(selected: &Rows, summary: &mut Summary) -> anyhow::Result<()> {
    measure("PostgreSQL", selected, summary, async || {
        let server = Postgres::builder().fsync(true).start().await?;
        Ok((server.create_database("bench").await?, server.port(), server))
    })
    .await
}

pub(crate) async fn mariadb(selected: &Rows, summary: &mut Summary) -> anyhow::Result<()> {
    measure("MariaDB", selected, summary, async || {
        let server = MariaDb::builder().fsync(true).start().await?;
        Ok((server.create_database("bench").await?, server.port(), server))
    })
    .await
}

/// `start` returns the URL, the port and the owner of a new server. Each row needs its own, because an
/// overload can leave thousands of connection attempts behind.
async fn measure<S>(
    database: &str,
    selected: &Rows,
    summary: &mut Summary,
    start: impl AsyncFn() -> anyhow::Result<(String, Option<u16>, S)>,
) -> anyhow::Result<()> {
    let zookeeper = curator::start_server().await?;
    print_header(&format!("Overload on {database}"), &COLUMNS);

    let mut rows = Vec::new();
    for (name, arguments, is_on_zookeeper) in ROWS {
        if !selected.includes(name) {
            rows.push(Vec::new());
            continue;
        }

        let (url, port, _server) = start().await?;
        let url = delay::proxied(&url, port)?;
        let mut service = Command::new(std::env::current_exe()?);
        service.arg("service").args(arguments).arg(&url).kill_on_drop(true).stdout(Stdio::piped());
        // anyhow would otherwise capture a backtrace for each rejected call.
        service.env("RUST_LIB_BACKTRACE", "0");
        if is_on_zookeeper {
            service.arg(zookeeper.chroot("bench").await?.url());
        }
        let output = service.spawn()?.wait_with_output().await?;
        ensure!(output.status.success(), "the service of the row \"{name}\" failed");

        let cells: Vec<_> = String::from_utf8(output.stdout)?.lines().map(str::to_owned).collect();
        print_row(name, &cells);
        let [_, times_5, _, times_50, megabytes, _] = &cells[..] else {
            bail!("the service of the row \"{name}\" did not print a cell for each column");
        };
        rows.push([times_5, times_50, megabytes].map(String::clone).to_vec());
    }

    summary.add(database, rows);
    Ok(())
}

/// The table of the page on performance, which has three columns for each database.
/// `scripts/draw-charts` relies on the names of the columns.
#[derive(Default)]
pub(crate) struct Summary {
    columns: Vec<String>,
    rows: [Vec<String>; ROWS.len()],
}

impl Summary {
    fn add(&mut self, database: &str, rows: Vec<Vec<String>>) {
        self.columns.extend([format!("{database} × 5"), "× 50".to_owned(), "MB at × 50".to_owned()]);
        for (row, figures) in self.rows.iter_mut().zip(rows) {
            row.extend(figures);
        }
    }

    pub(crate) fn print(self) {
        if self.columns.is_empty() {
            return;
        }

        let mut columns = vec!["calls"];
        columns.extend(self.columns.iter().map(String::as_str));
        print_header("Overload: the commits relative to the calm rate", &columns);

        let measured = ROWS.into_iter().zip(self.rows).filter(|(_, figures)| !figures.is_empty());
        for ((name, ..), figures) in measured {
            print_row(name, &figures);
        }
    }
}
