//! Compares payments under a fair ZooKeeper lock with Curator and JDBC. The accounts are in PostgreSQL.

use anyhow::{Context as _, bail};
use zklock::sqlx::postgres::PgConnectOptions;
use zklock_testkit::Postgres;

use super::{
    check_total,
    instance::{Instance as _, OnPostgres},
    or_default, uniform, visit_all_accounts,
    workload::{ACCOUNTS, Load, Style, Workload},
};
use crate::{
    curator::{self, Curator},
    measure::{Contestant, Plan, compare},
    report::{Summary, number, print_header, print_row},
};

const NAME: &str = "ZooKeeper and PostgreSQL";
const WORKLOADS: &str = "1x1x1000,1x20x1000,2x1x1,2x4x1,2x1x1s";

pub(crate) async fn on_zookeeper(
    workloads: &[Workload],
    plan: Plan,
    summary: &mut Summary,
) -> anyhow::Result<()> {
    let supported = |workload| match workload {
        Workload::Uniform(load @ Load { keys: 1.., style: Style::Plain | Style::Slow(_), .. }) => Ok(load),
        _ => bail!("Curator runs only plain and slow payments on existing keys"),
    };
    let loads =
        or_default(workloads, WORKLOADS)?.into_iter().map(supported).collect::<Result<Vec<_>, _>>()?;

    let (zookeeper, postgres) =
        (curator::start_server().await?, Postgres::builder().fsync(true).start().await?);
    let url = postgres.create_database("bench").await?;
    let mut instances = Vec::new();
    for _ in 0..loads.iter().map(|load| load.instances).max().unwrap_or(1) {
        instances.push(OnPostgres::connect(&url, Some(&zookeeper.url())).await?);
    }
    instances[0].set_up().await?;
    for instance in &instances {
        visit_all_accounts(instance).await?;
    }

    let mut curator = Curator::start(zookeeper.connect_string(), Some(&jdbc_url(&url)?))?;
    let mut run = async |load: Load, contestant, time| match contestant {
        Contestant::Zklock => uniform(&instances, load, contestant, time).await,
        Contestant::Baseline => {
            let before = instances[0].total().await?;
            let (run, calls) =
                curator.run(load.instances, load.tasks, load.keys, load.style.pause(), time).await?;
            check_total(&instances[0], before, calls as usize, contestant).await?;
            Ok(run)
        }
    };
    // The server and Curator are slow until their JVMs have compiled the busy code.
    let busy = Load { instances: 1, tasks: 20, keys: ACCOUNTS, style: Style::Plain };
    run(busy, Contestant::Baseline, plan.time * 60).await?;
    run(busy, Contestant::Zklock, plan.time * 30).await?;

    print_header(
        &format!("Payments on {NAME}"),
        &["workload", "Curator, calls/s", "zklock, calls/s", "ratio"],
    );
    for load in loads {
        let comparison = compare(plan.rounds, async |contestant| run(load, contestant, plan.time).await);
        let comparison = comparison.await.context(load)?;
        let figures = [comparison.baseline.rate(), comparison.zklock.rate(), comparison.ratio()];
        print_row(&load.to_string(), &figures.map(number));
        summary.add(&load.to_string(), NAME, number(comparison.ratio()));
    }
    for instance in instances {
        instance.close().await;
    }
    Ok(())
}

fn jdbc_url(url: &str) -> anyhow::Result<String> {
    let options: PgConnectOptions = url.parse()?;
    let (host, port, user) = (options.get_host(), options.get_port(), options.get_username());
    let database = options.get_database().context("the URL names no database")?;
    Ok(format!("jdbc:postgresql://{host}:{port}/{database}?user={user}"))
}
