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

const COLUMNS: [&str; 10] = [
    "calls",
    "pool",
    "`max_calls`",
    "calm, commits/s",
    "load × 5",
    "MB",
    "load × 50",
    "MB",
    "beside a crowded key",
    "new connections",
];

/// The name of a row, the service's argument for it, and whether the locks are on ZooKeeper.
type Calls = (&'static str, &'static str, bool);

const BY_HAND: Calls = ("by hand", "by-hand", false);
const IN_DATABASE: Calls = ("locks in the database", "plain", false);
const IN_DATABASE_ONCE: Calls = ("the same with `retry` and `once`", "retry-and-once", false);
const ON_ZOOKEEPER: Calls = ("locks on ZooKeeper", "plain", true);
const ON_ZOOKEEPER_ONCE: Calls = ("the same with `retry` and `once`", "retry-and-once", true);

/// The calls, the size of the pool, and `max_calls`.
const ROWS: [(Calls, &str, Option<&str>); 9] = [
    (BY_HAND, "4", None),
    (IN_DATABASE, "4", None),
    (IN_DATABASE_ONCE, "4", Some("16")),
    (BY_HAND, "32", None),
    (IN_DATABASE, "32", None),
    (IN_DATABASE, "32", Some("128")),
    (IN_DATABASE_ONCE, "32", Some("128")),
    (ON_ZOOKEEPER, "32", Some("128")),
    (ON_ZOOKEEPER_ONCE, "32", Some("128")),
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
    for ((name, way, is_on_zookeeper), connections, max_calls) in ROWS {
        if !selected.includes(&format!("{name}, pool {connections}")) {
            rows.push(Vec::new());
            continue;
        }

        let (url, port, _server) = start().await?;
        let url = delay::proxied(&url, port)?;
        let mut service = Command::new(std::env::current_exe()?);
        service.args(["service", way, connections, &url]).kill_on_drop(true).stdout(Stdio::piped());
        service.args(max_calls.map(|limit| format!("--max-calls={limit}")));
        // anyhow would otherwise capture a backtrace for each rejected call.
        service.env("RUST_LIB_BACKTRACE", "0");
        if is_on_zookeeper {
            service.arg(zookeeper.chroot("bench").await?.url());
        }
        let output = service.spawn()?.wait_with_output().await?;
        ensure!(output.status.success(), "the service `{way}` with {connections} connections failed");

        let cells: Vec<_> = String::from_utf8(output.stdout)?.lines().map(str::to_owned).collect();
        print_row(name, &cells);
        let [_, _, _, times_5, _, times_50, megabytes, _, _] = &cells[..] else {
            bail!("the service `{way}` did not print a cell for each column");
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

        let mut columns = vec!["calls", "pool", "`max_calls`"];
        columns.extend(self.columns.iter().map(String::as_str));
        print_header("Overload: the commits relative to the calm rate", &columns);

        let measured = ROWS.into_iter().zip(self.rows).filter(|(_, figures)| !figures.is_empty());
        for (((name, ..), connections, max_calls), figures) in measured {
            let mut cells = vec![connections.to_owned(), max_calls.unwrap_or("none").to_owned()];
            cells.extend(figures);
            print_row(name, &cells);
        }
    }
}
