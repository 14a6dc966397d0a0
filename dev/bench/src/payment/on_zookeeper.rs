//! Compares payments under a fair ZooKeeper lock with Curator and JDBC. The accounts are in PostgreSQL
//! or MariaDB.
//!
//! The baseline has one Curator client for each instance. It has no time limit, and does not test a connection before
//! using it. It checks a fencing token only in the workloads `f` and `i`, and stores an idempotency record only in `i`.
//! Both contestants first load the servers to warm up the JVMs.

use std::time::Duration;

use anyhow::{Context as _, bail};
use zklock_testkit::{MariaDb, Postgres};

use super::{
    Hosting,
    checks::{FENCED_COMMITS, REQUESTS, Snapshot},
    instance::{CONNECTIONS, Instance, OnMariaDb, OnPostgres},
    or_default, uniform, visit_all_accounts,
    workload::{ACCOUNTS, Load, Style, Workload},
};
use crate::{
    curator::{self, Curator, Protection},
    measure::{Contestant, Plan, compare},
    report::{Summary, number, print_header, print_row},
};

const WORKLOADS: &str =
    "1x1x1000g,1x1x1000,1x1x1000i,1x20x1000g,1x20x1000,1x20x1000i,2x1x1g,2x1x1,2x4x1g,2x4x1,2x1x1s";

pub(crate) async fn zookeeper_postgres(
    hosting: Hosting,
    workloads: &[Workload],
    plan: Plan,
    summary: &mut Summary,
) -> anyhow::Result<()> {
    let server = Postgres::builder().fsync(true).start().await?;
    let (name, url) = hosting.apply("PostgreSQL", server.create_database("bench").await?, server.port())?;
    measure::<OnPostgres>(hosting, &name, &url, workloads, plan, summary).await
}

pub(crate) async fn zookeeper_mariadb(
    hosting: Hosting,
    workloads: &[Workload],
    plan: Plan,
    summary: &mut Summary,
) -> anyhow::Result<()> {
    let server = MariaDb::builder().fsync(true).start().await?;
    let (name, url) = hosting.apply("MariaDB", server.create_database("bench").await?, server.port())?;
    measure::<OnMariaDb>(hosting, &name, &url, workloads, plan, summary).await
}

/// Measures all `workloads` on one database, and prints a row for each.
async fn measure<I: Instance>(
    hosting: Hosting,
    database: &str,
    url: &str,
    workloads: &[Workload],
    plan: Plan,
    summary: &mut Summary,
) -> anyhow::Result<()> {
    let supported = |workload| match workload {
        Workload::Uniform(
            load @ Load {
                keys: 1..,
                style: Style::Plain | Style::Guard | Style::Slow(_) | Style::Fenced | Style::Idempotent,
                ..
            },
        ) => Ok(load),
        _ => bail!(
            "Curator runs only payments on existing keys, without a suffix or with `g`, `s`, `f` or `i`"
        ),
    };
    let loads =
        or_default(workloads, WORKLOADS)?.into_iter().map(supported).collect::<Result<Vec<_>, _>>()?;

    let zookeeper = curator::start_server().await?;
    let (_, store) = hosting.apply("ZooKeeper", zookeeper.url() + "/", Some(zookeeper.port()))?;
    let store = store.trim_end_matches('/');
    let mut instances = Vec::new();
    for _ in 0..loads.iter().map(|load| load.instances).max().unwrap_or(1) {
        instances.push(I::connect(url, Some(store), CONNECTIONS).await?);
    }
    instances[0].set_up().await?;
    for instance in &instances {
        visit_all_accounts(instance).await?;
    }

    let mut curator = Curator::start(store.trim_start_matches("zk://"), Some(url))?;
    let mut run = async |load: Load, contestant, time| match contestant {
        Contestant::Zklock => uniform(&instances, load, contestant, time).await,
        Contestant::Baseline => {
            let (protection, records): (_, &[_]) = match load.style {
                Style::Fenced => (Protection::Token, &[FENCED_COMMITS]),
                Style::Idempotent => (Protection::TokenAndRecord, &[FENCED_COMMITS, REQUESTS]),
                _ => (Protection::LockOnly, &[]),
            };
            let before = Snapshot::take(&instances[0], records).await?;
            curator.protection = protection;
            let (run, calls) = curator
                .run(load.instances, load.tasks, load.keys, load.style.pause(), Duration::ZERO..time)
                .await?;
            before.check(&instances[0], calls as usize, contestant).await?;
            Ok(run)
        }
    };
    // The server and Curator are slow until their JVMs have compiled the busy code.
    let busy = Load { instances: 1, tasks: 20, keys: ACCOUNTS, style: Style::Plain };
    for style in [Style::Fenced, Style::Idempotent] {
        if loads.iter().any(|load| load.style == style) {
            run(Load { style, ..busy }, Contestant::Baseline, plan.time * 15).await?;
        }
    }
    run(busy, Contestant::Baseline, plan.time * 60).await?;
    run(busy, Contestant::Zklock, plan.time * 30).await?;

    print_header(
        &format!("Payments on ZooKeeper and {database}"),
        &["workload", "Curator, calls/s", "zklock, calls/s", "ratio"],
    );
    for load in loads {
        let comparison = compare(plan.rounds, async |contestant| run(load, contestant, plan.time).await);
        let comparison = comparison.await.context(load)?;
        let figures = [comparison.baseline.rate(), comparison.zklock.rate(), comparison.ratio()];
        print_row(&load.to_string(), &figures.map(number));
        let (row, spelling) = match load.style {
            Style::Guard => (Load { style: Style::Plain, ..load }, "bare"),
            _ => (load, "`transactional`"),
        };
        summary.add(&row.to_string(), &format!("{database}, {spelling}"), number(comparison.ratio()));
    }
    for instance in instances {
        instance.close().await;
    }
    Ok(())
}
