//! Compares `transactional` calls with hand-written `SELECT .. FOR UPDATE`.
//!
//! A payment reads an account and writes it back. `workload` decides which payments the tasks make,
//! and `instance` makes them. `on_zookeeper` compares the same payments with Curator and JDBC instead.
//! `many_instances` lets a growing number of instances wait for one key. In `arrivals`, the calls
//! arrive at a steady rate, and one of them is slow.
//!
//! An instance is a `Locks` with its own pool, and all instances run in this process. The baseline locks the rows
//! of a transfer in ascending order, and uses `BEGIN IMMEDIATE` on SQLite. After each run, `checks` compares the sum
//! of the accounts and the baseline's records with the payments. Beside the crowded key, so few hand-written calls
//! finish that their p99 is the slowest call.

pub(crate) mod arrivals;
mod checks;
mod instance;
pub(crate) mod many_instances;
mod on_zookeeper;
mod workload;

use std::{path::Path, time::Duration};

use anyhow::{Context as _, ensure};
use tokio::task::JoinSet;
use zklock::sqlx::{
    ConnectOptions as _, Connection as _,
    sqlite::{SqliteConnectOptions, SqliteJournalMode},
};
use zklock_testkit::{Folder, MariaDb, Postgres};

use self::{
    checks::{JOB_RUNS, REQUESTS, Snapshot, check_repeat, check_total},
    instance::{CONNECTIONS, Instance, OnMariaDb, OnPostgres, OnSqlite},
    workload::{ACCOUNTS, Load, Payment, Style, choose},
};
pub(crate) use self::{
    instance::PINGS,
    on_zookeeper::{zookeeper_mariadb, zookeeper_postgres},
    workload::Workload,
};
use crate::{
    delay,
    measure::{Comparison, Contestant, Plan, Run, compare, repeat},
    report::{Summary, number, print_header, print_row},
};

const SERVER_WORKLOADS: &str = "1x1x1000,1x1x0,1x1x1000o,1x1x1000i,1x1x1000t,1x1x1000c,1x1x1000j,1x1x1000w,1x1x0p,1x1x1000l,1x20x1000,1x4x0n,2x8x1k,2x1x1,2x1x1c,2x1x1s,2x4x1,2x20x1,4x5x1u,3x4x20t,crowd";

/// A remote database shows what the round trips of `once` cost.
const REMOTE_WORKLOADS: &str = "1x1x1000i,1x20x1000i";

/// SQLite runs one transaction at a time, so the number of keys and instances matters little.
const SQLITE_WORKLOADS: &str = "1x1x1000,1x20x1000";

const COLUMNS: [&str; 8] = [
    "workload",
    "by hand, calls/s",
    "zklock, calls/s",
    "ratio",
    "by hand, p50 ms",
    "zklock, p50 ms",
    "by hand, p99 ms",
    "zklock, p99 ms",
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hosting {
    Local,
    /// Each round trip takes half a millisecond longer.
    Remote,
    /// The network and the disk are as slow as those of a hosted database.
    Hosted,
}

pub(crate) async fn postgres(
    hosting: Hosting,
    workloads: &[Workload],
    plan: Plan,
    summary: &mut Summary,
) -> anyhow::Result<()> {
    let mut builder = Postgres::builder().fsync(true);
    if hosting == Hosting::Hosted {
        // The server then waits for 2 ms before every flush of its log.
        builder = builder.setting("commit_delay", "2000").setting("commit_siblings", "0");
    }
    let server = builder.start().await?;
    let (name, url) = hosting.apply("PostgreSQL", server.create_database("bench").await?, server.port())?;
    measure::<OnPostgres>(&name, &url, &or_default(workloads, hosting.workloads())?, plan, summary).await
}

pub(crate) async fn mariadb(
    hosting: Hosting,
    workloads: &[Workload],
    plan: Plan,
    summary: &mut Summary,
) -> anyhow::Result<()> {
    let server = MariaDb::builder().fsync(true).start().await?;
    let (name, url) = hosting.apply("MariaDB", server.create_database("bench").await?, server.port())?;
    measure::<OnMariaDb>(&name, &url, &or_default(workloads, hosting.workloads())?, plan, summary).await
}

pub(crate) async fn sqlite(workloads: &[Workload], plan: Plan, summary: &mut Summary) -> anyhow::Result<()> {
    let folder = Folder::create("bench")?;
    let url = create_sqlite_file(&folder.path().join("bench.db")).await?;
    measure::<OnSqlite>("SQLite", &url, &or_default(workloads, SQLITE_WORKLOADS)?, plan, summary).await
}

/// Creates a database in WAL mode, and returns its URL.
async fn create_sqlite_file(path: &Path) -> anyhow::Result<String> {
    let url = format!("sqlite:{}?mode=rwc", path.display());
    // The file remembers its journal mode.
    let options = url.parse::<SqliteConnectOptions>()?.journal_mode(SqliteJournalMode::Wal);
    options.connect().await?.close().await?;
    Ok(url)
}

impl Hosting {
    /// Returns the default workloads of a database that also stores the locks.
    fn workloads(self) -> &'static str {
        if self == Self::Remote { REMOTE_WORKLOADS } else { SERVER_WORKLOADS }
    }

    /// Returns the name of the setup, and the URL that the instances connect to.
    fn apply(self, name: &str, url: String, port: Option<u16>) -> anyhow::Result<(String, String)> {
        let adjective = match self {
            Self::Local => return Ok((name.to_owned(), url)),
            Self::Remote => "remote",
            Self::Hosted => "hosted",
        };
        Ok((format!("{adjective} {name}"), delay::proxied(&url, port)?))
    }
}

fn or_default(workloads: &[Workload], default: &str) -> anyhow::Result<Vec<Workload>> {
    if workloads.is_empty() {
        default.split(',').map(|text| text.parse().map_err(anyhow::Error::msg)).collect()
    } else {
        Ok(workloads.to_vec())
    }
}

/// Measures those of `workloads` that the database supports, and prints a row for each.
async fn measure<I: Instance>(
    name: &str,
    url: &str,
    workloads: &[Workload],
    plan: Plan,
    summary: &mut Summary,
) -> anyhow::Result<()> {
    let first = I::connect(url, None, CONNECTIONS).await?;
    print_header(&format!("Payments on {name} {}", first.set_up().await?), &COLUMNS);
    visit_all_accounts(&first).await?;
    let mut instances = vec![first];

    for &workload in workloads {
        let Workload::Uniform(load) = workload else {
            // One call can take half a second, so these runs are fewer and longer.
            let run = async |contestant| crowd(&instances[0], contestant, plan.time * 5).await;
            let comparison = compare(plan.rounds.min(2), run).await.context("crowding one key")?;
            print_comparison("other keys beside a crowded key", &comparison);
            let [by_hand, zklock] =
                [&comparison.baseline, &comparison.zklock].map(|runs| number(runs.millis(99)));
            summary.add("p99 beside a crowded key (by hand)", name, format!("{zklock} ms ({by_hand} ms)"));
            continue;
        };
        ensure!(
            load.style != Style::Fenced,
            "only Curator has a fencing token, so `f` needs a store `zookeeper-..`"
        );
        if load.style.needs_takeover() && !I::HAS_TAKEOVER {
            continue;
        }
        while instances.len() < load.instances as usize {
            let instance = I::connect(url, None, CONNECTIONS).await?;
            visit_all_accounts(&instance).await?;
            instances.push(instance);
        }
        let run = async |contestant| uniform(&instances, load, contestant, plan.time).await;
        let comparison = compare(plan.rounds, run).await.context(load)?;
        print_comparison(&load.to_string(), &comparison);
        let added = comparison.zklock.millis(50) - comparison.baseline.millis(50);
        let cost = if load.callers() == 1 { format!(" ({added:+.1} ms)") } else { String::new() };
        summary.add(&load.to_string(), name, number(comparison.ratio()) + &cost);
    }
    for instance in instances {
        instance.close().await;
    }
    Ok(())
}

/// Locks every account once, because the first call on a key creates its fence row.
async fn visit_all_accounts(instance: &impl Instance) -> anyhow::Result<()> {
    for first in (0..ACCOUNTS).step_by(CONNECTIONS as usize) {
        let pay = |account| instance.clone().pay(Contestant::Zklock, Payment::to(account, Style::Plain));
        let payments: JoinSet<_> = (first..ACCOUNTS.min(first + CONNECTIONS)).map(pay).collect();
        payments.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
    }
    Ok(())
}

async fn uniform(
    instances: &[impl Instance],
    load: Load,
    contestant: Contestant,
    time: Duration,
) -> anyhow::Result<Run> {
    check_repeat(&instances[0], load, contestant).await?;
    let records: &[_] = match (contestant, load.style) {
        (Contestant::Baseline, Style::Idempotent) => &[REQUESTS],
        (Contestant::Baseline, Style::Job) => &[JOB_RUNS],
        _ => &[],
    };
    let before = Snapshot::take(&instances[0], records).await?;

    let callers = instances.to_vec();
    let pay = move |caller: u32, count| {
        callers[(caller % load.instances) as usize].clone().pay(contestant, load.payment(caller, count))
    };
    let run = repeat(load.callers(), time, pay).await?;
    let deposits = if load.style == Style::Transfer { 0 } else { run.millis.len() };
    before.check(&instances[0], deposits, contestant).await?;
    Ok(run)
}

/// Lets 40 tasks make slow payments to account 0, and returns the run of 4 tasks that pay to the other
/// accounts meanwhile.
async fn crowd(instance: &impl Instance, contestant: Contestant, time: Duration) -> anyhow::Result<Run> {
    let (before, one, other) = (instance.total().await?, instance.clone(), instance.clone());
    let (crowd, others) = tokio::try_join!(
        repeat(40, time, move |_, _| one.clone().pay(contestant, Payment::to(0, Style::Slow(20)))),
        repeat(4, time, move |task, count| {
            other
                .clone()
                .pay(contestant, Payment::to(1 + choose(ACCOUNTS - 1, (task, count, 0)), Style::Plain))
        }),
    )?;
    check_total(instance, before, crowd.millis.len() + others.millis.len(), contestant).await?;
    Ok(others)
}

fn print_comparison(name: &str, comparison: &Comparison) {
    let Comparison { baseline, zklock } = comparison;
    let rates = [baseline.rate(), zklock.rate(), comparison.ratio()];
    let times = [baseline.millis(50), zklock.millis(50), baseline.millis(99), zklock.millis(99)];
    print_row(name, &rates.into_iter().chain(times).map(number).collect::<Vec<_>>());
}
