//! Measures zklock beside the code that it replaces, and prints the figures of the manual as
//! Markdown tables. Each module describes its method. The servers share the machine with the benchmark.
//! The databases and ZooKeeper flush every commit to disk, and Redis does not.
//!
//! `payment` compares `transactional` calls with hand-written locking on a database. `locks`
//! compares plain locks with `rslock` on Redis and with Curator on ZooKeeper. Both run their rounds
//! through `measure`, and print through `report`. `overload` sends a service more calls than it can
//! serve. `delay` stands in for the network of a hosted database, and `processor` measures the processor
//! time.

#![allow(clippy::cast_precision_loss, reason = "all counts are small enough to convert to `f64` exactly")]

mod curator;
mod delay;
mod locks;
mod measure;
mod overload;
mod payment;
mod processor;
mod report;

use std::{sync::atomic::Ordering, time::Duration};

use anyhow::ensure;
use clap::{Parser, Subcommand, ValueEnum};

use crate::{
    measure::{Plan, Rows},
    payment::{
        Hosting, Workload,
        arrivals::{self, Traffic},
        many_instances,
    },
    report::Summary,
};

/// Measures zklock beside hand-written locking, rslock and Curator. Run it in a release build on an
/// otherwise idle machine. Without arguments, it takes about 15 minutes.
#[derive(Parser)]
struct Args {
    /// The stores to measure.
    #[arg(default_values = ["postgres", "hosted-postgres", "remote-postgres", "mariadb", "remote-mariadb", "sqlite", "zookeeper-postgres", "zookeeper-mariadb", "remote-zookeeper-postgres", "remote-zookeeper-mariadb", "redis", "zookeeper"])]
    stores: Vec<Store>,

    /// The payments to measure on each database, separated by commas. `2x4x1` means 2 instances, 4
    /// tasks in each, and 1 key. With 0 keys, each call has a new key. `crowd` measures other keys while one key is
    /// crowded. A suffix selects another form:
    ///
    /// t  transfers
    /// o  `once`, against a baseline that stores no key
    /// i  `once`, against an idempotency record, and under Curator also a fencing token
    /// f  a plain call, against Curator with a fencing token
    /// u  `fair = false`
    /// c  `until_commit` in the application's transaction, on PostgreSQL
    /// j  `#[tx(join)]` in the application's transaction, on PostgreSQL
    /// w  `#[transactional]`, whose body locks the row
    /// p  a transactional job, against a row for the period
    /// g  a guard around a bare transaction
    /// n  nested calls
    /// k  checkouts
    /// l  lists of 100 paths, or of another length as in `l250`
    /// r  `retry`
    /// s  a body of 10 ms
    #[arg(long, value_delimiter = ',', verbatim_doc_comment)]
    workloads: Vec<Workload>,

    /// The numbers of instances for `instances-postgres` and `instances-mariadb`, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "3,10,30,100", value_parser = clap::value_parser!(u32).range(2..=300))]
    instances: Vec<u32>,

    /// The traffic for the stores `arrivals-..`, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "skewed,one-key,ten-keys")]
    traffic: Vec<Traffic>,

    /// The calls per second for the stores `arrivals-..`, separated by commas. Each traffic has a usual
    /// rate, which is the default.
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rates: Vec<u32>,

    /// Makes the stores `arrivals-..` search for the highest rate that recovers from a stall.
    #[arg(long, conflicts_with = "rates")]
    search: bool,

    /// Limits the stores `instances-..`, `arrivals-..` and `overloaded-..` to the rows whose names contain this text.
    /// The option can be repeated.
    #[arg(long)]
    row: Vec<String>,

    /// Turns `test_before_acquire` off in the pools of the payments, for zklock and for locking by hand.
    #[arg(long)]
    no_ping: bool,

    /// The length of one run in milliseconds.
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u64).range(1..=600_000))]
    millis: u64,

    /// How many runs of each contestant are measured.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,

    #[command(subcommand)]
    child: Option<Child>,
}

/// The roles in which the benchmark starts itself.
#[derive(Subcommand)]
enum Child {
    #[command(hide = true)]
    Service(overload::Service),
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Store {
    Postgres,
    /// PostgreSQL with 0.5 ms added to each round trip, and 2 ms to each commit.
    HostedPostgres,
    /// PostgreSQL with 0.5 ms added to each round trip.
    RemotePostgres,
    Mariadb,
    /// MariaDB with 0.5 ms added to each round trip.
    RemoteMariadb,
    Sqlite,
    /// Payments in PostgreSQL under locks on ZooKeeper, beside Curator with JDBC.
    ZookeeperPostgres,
    /// The same in MariaDB.
    ZookeeperMariadb,
    /// `zookeeper-postgres` with 0.5 ms added to each round trip to either server.
    RemoteZookeeperPostgres,
    /// The same in MariaDB.
    RemoteZookeeperMariadb,
    Redis,
    Zookeeper,
    /// A service on PostgreSQL that gets 5 and 50 times the calls that it can serve. This takes seven
    /// minutes, and ignores all options but `--row`.
    OverloadedPostgres,
    /// The same on MariaDB.
    OverloadedMariadb,
    /// Many instances that pay to one account in PostgreSQL, or call one job. This takes about five
    /// minutes, and ignores `--workloads` and `--rounds`.
    InstancesPostgres,
    /// The same in MariaDB.
    InstancesMariadb,
    /// Payments in PostgreSQL that arrive at a steady rate, and one of which is slow. This takes about ten
    /// minutes, and ignores `--workloads` and `--millis`.
    ArrivalsPostgres,
    /// The same in MariaDB.
    ArrivalsMariadb,
    /// The same in the MySQL that `MYSQL_BIN` names.
    ArrivalsMysql,
    /// The same in SQLite, which has one writer at a time. This measures one key, and ignores `--traffic`.
    ArrivalsSqlite,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let Args { stores, workloads, instances, traffic, rates, search, row, no_ping, millis, rounds, child } =
        Args::parse();
    if let Some(Child::Service(service)) = child {
        return service.run().await;
    }
    payment::PINGS.store(!no_ping, Ordering::Relaxed);
    let plan = Plan { rounds: rounds.into(), time: Duration::from_millis(millis) };
    let rows = Rows(row);
    let steady = arrivals::Options {
        traffic: &traffic,
        rates: &rates,
        searches: search,
        rows: &rows,
        rounds: rounds.into(),
    };
    report::print_setup(plan)?;

    let mut payments = Summary::default();
    let mut beside_curator = Summary::default();
    let mut locks = Summary::default();
    let mut jobs = Summary::default();
    let mut recoveries = Summary::default();
    let mut overloads = overload::Summary::default();
    let mut failed = Vec::new();
    for store in stores {
        let result = match store {
            Store::Postgres => payment::postgres(Hosting::Local, &workloads, plan, &mut payments).await,
            Store::HostedPostgres => {
                payment::postgres(Hosting::Hosted, &workloads, plan, &mut payments).await
            }
            Store::RemotePostgres => {
                payment::postgres(Hosting::Remote, &workloads, plan, &mut payments).await
            }
            Store::Mariadb => payment::mariadb(Hosting::Local, &workloads, plan, &mut payments).await,
            Store::RemoteMariadb => payment::mariadb(Hosting::Remote, &workloads, plan, &mut payments).await,
            Store::Sqlite => payment::sqlite(&workloads, plan, &mut payments).await,
            Store::ZookeeperPostgres => {
                payment::zookeeper_postgres(Hosting::Local, &workloads, plan, &mut beside_curator).await
            }
            Store::ZookeeperMariadb => {
                payment::zookeeper_mariadb(Hosting::Local, &workloads, plan, &mut beside_curator).await
            }
            Store::RemoteZookeeperPostgres => {
                payment::zookeeper_postgres(Hosting::Remote, &workloads, plan, &mut beside_curator).await
            }
            Store::RemoteZookeeperMariadb => {
                payment::zookeeper_mariadb(Hosting::Remote, &workloads, plan, &mut beside_curator).await
            }
            Store::OverloadedPostgres => overload::postgres(&rows, &mut overloads).await,
            Store::OverloadedMariadb => overload::mariadb(&rows, &mut overloads).await,
            Store::InstancesPostgres => many_instances::postgres(&instances, &rows, plan, &mut jobs).await,
            Store::InstancesMariadb => many_instances::mariadb(&instances, &rows, plan, &mut jobs).await,
            Store::ArrivalsPostgres => arrivals::postgres(&steady, &mut recoveries).await,
            Store::ArrivalsMariadb => arrivals::mariadb(&steady, &mut recoveries).await,
            Store::ArrivalsMysql => arrivals::mysql(&steady, &mut recoveries).await,
            Store::ArrivalsSqlite => arrivals::sqlite(&steady, &mut recoveries).await,
            Store::Redis => locks::redis(plan, &mut locks).await,
            Store::Zookeeper => locks::zookeeper(plan, &mut locks).await,
        };
        // The figures of the other stores are still worth having.
        if let Err(error) = result {
            eprintln!("{store:?} failed: {error:#}");
            failed.push(store);
        }
    }

    payments.print("Payments: zklock's throughput relative to locking by hand");
    beside_curator.print("Payments on ZooKeeper: zklock's throughput relative to Curator with JDBC");
    locks.print("Locks: zklock's throughput relative to another library");
    jobs.print("Beside waiting instances: the throughput relative to that while they are idle");
    recoveries.print("The most calls per second at which the latency is normal again 3 s after a stall");
    overloads.print();
    ensure!(failed.is_empty(), "the tables are incomplete, because these stores failed: {failed:?}");
    Ok(())
}
