//! Measures whether a service recovers from one slow call while new calls keep arriving.
//!
//! The callers of the other workloads wait for their last call, so they slow down with the service and
//! never build a backlog. Here, `traffic` plans the calls in advance, `run` makes them, and `search`
//! chooses the rates.
//!
//! Ten instances get calls for 6 s. After 1 s, one call holds the busiest account for a second. A run has recovered
//! if that account's median latency is at most 50 ms in the last second. The first run of a row also opens the
//! pools' connections, and often fails for that reason, so use three or more rounds.

mod run;
mod search;
mod traffic;

use anyhow::Context as _;
use zklock_testkit::{Folder, MariaDb, MySql, Postgres, Redis, ZooKeeper};

pub(crate) use self::traffic::Traffic;
use self::{run::Outcome, search::Search, traffic::SECONDS};
use super::{
    create_sqlite_file,
    instance::{Instance, OnMariaDb, OnPostgres, OnSqlite},
    many_instances::{close, start},
    visit_all_accounts,
    workload::{Payment, Style},
};
use crate::{
    curator,
    measure::{Contestant, Rows, percentile},
    report::{Summary, number, print_header, print_row},
};

const INSTANCES: u32 = 10;

/// The size of each instance's pool.
const CONNECTIONS: u32 = 10;

/// The instances of all rows stay connected, so that their runs can be interleaved.
const CONNECTION_LIMIT: u32 = 700;

/// What to measure on each database.
pub(crate) struct Options<'a> {
    pub(crate) traffic: &'a [Traffic],
    /// The rates to measure. Without any, the benchmark measures the usual rate of each traffic.
    pub(crate) rates: &'a [u32],
    /// Whether to search for the highest rates instead.
    pub(crate) searches: bool,
    pub(crate) rows: &'a Rows,
    pub(crate) rounds: u32,
}

pub(crate) async fn postgres(options: &Options<'_>, summary: &mut Summary) -> anyhow::Result<()> {
    let server = Postgres::builder().fsync(true).max_connections(CONNECTION_LIMIT).start().await?;
    let create_database = async || Ok(server.create_database("bench").await?);
    measure::<OnPostgres>("PostgreSQL", create_database, options, summary).await
}

pub(crate) async fn mariadb(options: &Options<'_>, summary: &mut Summary) -> anyhow::Result<()> {
    let server = MariaDb::builder().fsync(true).max_connections(CONNECTION_LIMIT).start().await?;
    let create_database = async || Ok(server.create_database("bench").await?);
    measure::<OnMariaDb>("MariaDB", create_database, options, summary).await
}

pub(crate) async fn mysql(options: &Options<'_>, summary: &mut Summary) -> anyhow::Result<()> {
    let server = MySql::start().await?.context("set MYSQL_BIN to the folder that contains `mysqld`")?;
    let settings =
        format!("SET GLOBAL max_connections = {CONNECTION_LIMIT}, innodb_flush_log_at_trx_commit = 1");
    server.sql(&server.url(), &settings).await?;

    let create_database = async || Ok(server.create_database("bench").await?);
    measure::<OnMariaDb>("MySQL", create_database, options, summary).await
}

/// Measures only one key, because SQLite runs one writer at a time whatever the keys are. The other kinds of
/// traffic exceed its capacity even without a stall.
pub(crate) async fn sqlite(options: &Options<'_>, summary: &mut Summary) -> anyhow::Result<()> {
    let folder = Folder::create("bench")?;
    let create_database = async || {
        let number = std::fs::read_dir(folder.path())?.count();
        create_sqlite_file(&folder.path().join(format!("{number}.db"))).await
    };

    let options = Options { traffic: &[Traffic::OneKey], ..*options };
    measure::<OnSqlite>("SQLite", create_database, &options, summary).await
}

/// The instances behind one row of the tables.
struct Service<I> {
    name: &'static str,
    contestant: Contestant,
    style: Style,
    instances: Vec<I>,
}

#[derive(Clone, Copy)]
enum LockStore {
    /// The unused locks of the baseline are in memory, so that they send no heartbeats.
    Unused,
    Database,
    Redis,
    ZooKeeper,
}

const ROWS: [(&str, Contestant, Style, LockStore); 5] = [
    ("by hand", Contestant::Baseline, Style::Plain, LockStore::Unused),
    ("locks in the database", Contestant::Zklock, Style::Plain, LockStore::Database),
    ("the same with `fair = false`", Contestant::Zklock, Style::Unfair, LockStore::Database),
    ("locks in Redis", Contestant::Zklock, Style::Plain, LockStore::Redis),
    ("locks on ZooKeeper", Contestant::Zklock, Style::Plain, LockStore::ZooKeeper),
];

/// Prints the tables of one database, and adds its highest rates to `summary`. Each row gets a database of
/// its own, because a fence row accepts only one lock store.
async fn measure<I: Instance>(
    database: &str,
    create_database: impl AsyncFn() -> anyhow::Result<String>,
    options: &Options<'_>,
    summary: &mut Summary,
) -> anyhow::Result<()> {
    let mut redis: Option<Redis> = None;
    let mut zookeeper: Option<ZooKeeper> = None;
    let mut services = Vec::new();

    for (name, contestant, style, store) in ROWS.into_iter().filter(|row| options.rows.includes(row.0)) {
        let store = match store {
            LockStore::Unused => Some("memory:".to_owned()),
            LockStore::Database => None,
            LockStore::Redis => {
                let server = redis.insert(Redis::start(&[]).await?);
                server.backdate(&server.url())?;
                Some(server.url())
            }
            LockStore::ZooKeeper => Some(zookeeper.insert(curator::start_server().await?).url()),
        };

        let instances =
            start::<I>(INSTANCES, CONNECTIONS, &create_database().await?, store.as_deref()).await?;
        let service = Service { name, contestant, style, instances };
        service.warm_up().await.context(name)?;
        services.push(service);
    }

    for &traffic in options.traffic {
        for &rate in options.rates {
            print_recovery(database, &services, traffic, rate.into(), options.rounds).await?;
        }
        if options.searches {
            add_highest_rates(database, &services, traffic, options.rounds, summary).await?;
        } else if options.rates.is_empty() {
            print_recovery(database, &services, traffic, traffic.usual_rate(), options.rounds).await?;
        }
    }

    for service in services {
        close(service.instances).await;
    }
    Ok(())
}

/// Prints the medians of `rounds` runs at one `rate`. The services take turns, because the speed of the
/// machine drifts.
async fn print_recovery(
    database: &str,
    services: &[Service<impl Instance>],
    traffic: Traffic,
    rate: f64,
    rounds: u32,
) -> anyhow::Result<()> {
    let mut outcomes: Vec<Vec<Outcome>> = services.iter().map(|_| Vec::new()).collect();
    for round in 0..rounds {
        for (service, outcomes) in services.iter().zip(&mut outcomes) {
            outcomes.push(service.run(traffic, rate, round).await?);
        }
    }

    // `scripts/draw-charts` finds the table by the name of its first column.
    let mut columns = vec![format!("latency in ms on {database}")];
    columns.extend((1..=SECONDS).map(|second| format!("second {second}")));
    columns.extend(["recovered".to_owned(), "processor ms per call".to_owned()]);
    let title = format!("A stall on {database}: {}, {rate} calls per second", traffic.name());
    print_header(&title, &columns.iter().map(String::as_str).collect::<Vec<_>>());

    for (service, outcomes) in services.iter().zip(outcomes) {
        let median =
            |figure: &dyn Fn(&Outcome) -> f64| number(percentile(outcomes.iter().map(figure).collect(), 50));
        let seconds = 0..outcomes[0].latencies.len();
        let recovered = outcomes.iter().filter(|outcome| outcome.has_recovered()).count();

        let mut cells: Vec<_> = seconds.map(|second| median(&|outcome| outcome.latencies[second])).collect();
        cells.push(format!("{recovered} of {rounds}"));
        cells.push(median(&|outcome| outcome.processor_millis));
        print_row(service.name, &cells);
    }
    Ok(())
}

/// Searches for the highest rate from which each service recovers, with `rounds` interleaved runs of each.
async fn add_highest_rates(
    database: &str,
    services: &[Service<impl Instance>],
    traffic: Traffic,
    rounds: u32,
    summary: &mut Summary,
) -> anyhow::Result<()> {
    let mut searches: Vec<_> = services.iter().map(|_| Search::new(traffic.usual_rate())).collect();
    for round in 0..rounds {
        for (service, search) in services.iter().zip(&mut searches) {
            let outcome = service.run(traffic, search.next_rate(), round).await?;
            search.record(outcome.has_recovered());
        }
    }

    for (service, search) in services.iter().zip(searches) {
        let cell = match search.highest_rate() {
            Some(rate) if search.has_found_limit() => number(rate),
            Some(rate) => format!("{} or more", number(rate)),
            None => "no run recovered".to_owned(),
        };
        summary.add(service.name, &format!("{database}, {}", traffic.name()), cell);
    }
    Ok(())
}

impl<I: Instance> Service<I> {
    /// Creates the fence rows. The first call of each instance also checks the schema.
    async fn warm_up(&self) -> anyhow::Result<()> {
        if let Contestant::Zklock = self.contestant {
            visit_all_accounts(&self.instances[0]).await?;
        }
        for instance in &self.instances {
            instance.clone().pay(self.contestant, Payment::to(0, self.style)).await?;
        }
        Ok(())
    }

    async fn run(&self, traffic: Traffic, rate: f64, round: u32) -> anyhow::Result<Outcome> {
        let arrivals = traffic.arrivals(rate, round, INSTANCES, self.style);
        let outcome = run::run(&self.instances, self.contestant, arrivals).await;
        outcome.with_context(|| format!("{}, {}, {rate:.0} calls per second", self.name, traffic.name()))
    }
}
