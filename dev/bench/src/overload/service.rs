//! One service with 32 connections and otherwise default settings, and the load that it gets.
//!
//! Each call locks a new path, or one shared path, inserts a row and sleeps. The baseline does the same without a lock.
//! The calm rate is measured with as many open calls as the pool has connections, or with one on a shared path. Calls
//! then start at a multiple of that rate, however many are open. The greater load lasts for longer than `wait`.
//!
//! Before those loads, the service runs at 0.8 of its calm rate, and all bodies stall for three seconds. The benchmark
//! fails if the rows contradict the calls' results.

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::{Duration, Instant},
};

use anyhow::ensure;
use clap::{Args, ValueEnum};
use tokio::{sync::RwLock, task::JoinSet, time::sleep};
use zklock::{
    Error, Locks,
    sqlx::{self, Pool, pool::PoolOptions},
    zk_lock,
};

use crate::report::number;

const BODY: Duration = Duration::from_millis(100);
const CONNECTIONS: u32 = 32;
/// The time in which the queues fill, and whose commits do not count.
const WARM_UP: Duration = Duration::from_secs(2);
const STALL: Duration = Duration::from_secs(3);

/// A body ends only while no writer holds this lock.
static STALLED: RwLock<()> = RwLock::const_new(());
static NEXT_ORDER: AtomicU32 = AtomicU32::new(0);
static COMMITS: AtomicU32 = AtomicU32::new(0);
static UNKNOWN_OUTCOMES: AtomicU32 = AtomicU32::new(0);

#[derive(Args)]
pub(crate) struct Service {
    way: Way,
    database: String,
    /// The lock store, if that is not the database.
    store: Option<String>,
    #[arg(long)]
    max_calls: Option<usize>,
    #[arg(long)]
    one_key: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Way {
    ByHand,
    Plain,
    RetryAndOnce,
}

/// Measures `$service` on one database. This is a macro because `#[zk_lock]` needs the concrete
/// connection type.
macro_rules! measure_on {
    ($service:ident, $database:ty, $connection:ty, $insert:literal) => {{
        async fn body(order: u32, tx: &mut $connection) -> anyhow::Result<()> {
            sqlx::query($insert).bind(i64::from(order)).execute(tx).await?;
            sleep(BODY).await;
            drop(STALLED.read().await);
            Ok(())
        }
        #[zk_lock(path = "/accounts/{account}", transactional)]
        async fn plain(account: u32, order: u32, #[tx] tx: &mut $connection) -> anyhow::Result<()> {
            body(order, tx).await
        }
        #[zk_lock(
            path = "/accounts/{account}",
            retry = 3,
            once(name = "retry_and_once", key = "{account} {order}"),
            transactional
        )]
        async fn retry_and_once(account: u32, order: u32, #[tx] tx: &mut $connection) -> anyhow::Result<()> {
            body(order, tx).await
        }
        async fn pay(way: Way, pool: Pool<$database>, account: u32, order: u32) -> anyhow::Result<()> {
            match way {
                Way::Plain => plain(account, order).await,
                Way::RetryAndOnce => retry_and_once(account, order).await,
                Way::ByHand => {
                    let mut tx = pool.begin().await?;
                    body(order, &mut tx).await?;
                    Ok(tx.commit().await?)
                }
            }
        }
        let pool = $service.connect::<$database>().await?;
        sqlx::raw_sql("CREATE TABLE payments (id bigint NOT NULL)").execute(&pool).await?;
        $service.measure(|account, order| pay($service.way, pool.clone(), account, order)).await?;
        sqlx::query_scalar("SELECT count(*) FROM payments").fetch_one(&pool).await?
    }};
}

impl Service {
    /// Prints the cells of one row, each on a line of its own.
    pub(crate) async fn run(self) -> anyhow::Result<()> {
        let stored: i64 = if self.database.starts_with("postgres") {
            measure_on!(self, sqlx::Postgres, sqlx::PgConnection, "INSERT INTO payments VALUES ($1)")
        } else {
            measure_on!(self, sqlx::MySql, sqlx::MySqlConnection, "INSERT INTO payments VALUES (?)")
        };
        let reported = COMMITS.load(Relaxed)..=COMMITS.load(Relaxed) + UNKNOWN_OUTCOMES.load(Relaxed);
        ensure!(reported.contains(&u32::try_from(stored)?), "{stored} payments are stored, not {reported:?}");
        Ok(())
    }

    async fn connect<DB: zklock::LockDatabase>(&self) -> anyhow::Result<Pool<DB>> {
        let pool = PoolOptions::new().max_connections(CONNECTIONS).connect(&self.database).await?;
        let builder = match &self.store {
            Some(store) => Locks::builder(store).pool(pool.clone()),
            None => Locks::database(pool.clone()),
        };
        builder.max_calls(self.max_calls).await?.install();
        Ok(pool)
    }

    /// `pay` takes an account and an order.
    async fn measure<F>(&self, pay: impl Fn(u32, u32) -> F) -> anyhow::Result<()>
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let pay = |order| pay(if self.one_key { 0 } else { order }, order);
        let open_calls = if self.one_key { 1 } else { CONNECTIONS as usize };
        let calm = run(Load::Calm { open_calls }, 4, pay).await?.commit_rate;
        println!("{}", number(calm));

        let load = |factor| Load::Fixed { per_second: calm * factor };
        let stall = async {
            sleep(WARM_UP).await;
            let _stalled = STALLED.write().await;
            sleep(STALL).await;
        };
        let (stalled, ()) = tokio::join!(run(load(0.8), 6, pay), stall);

        for (factor, seconds) in [(5.0, 12), (50.0, 34)] {
            println!("{}", number(run(load(factor), seconds, pay).await?.commit_rate / calm));
            println!("{}", peak_megabytes().map_or("unknown".to_owned(), |peak| peak.to_string()));
        }
        println!("{:.1}", 100.0 * stalled?.refused_share);
        Ok(())
    }
}

#[derive(Clone, Copy)]
enum Load {
    /// A call starts when another has ended.
    Calm { open_calls: usize },
    /// Calls start at this rate, however many are open.
    Fixed { per_second: f64 },
}

/// What the calls have returned after the warm-up.
struct Results {
    commit_rate: f64,
    refused_share: f64,
}

/// Applies `load` for the warm-up and some more `seconds`, and then cancels the open calls.
async fn run<F>(load: Load, seconds: u64, pay: impl Fn(u32) -> F) -> anyhow::Result<Results>
where
    F: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let measured = Duration::from_secs(seconds);
    let start = Instant::now();
    let mut calls = JoinSet::new();
    let (mut started, mut late_starts, mut commits, mut refusals) = (0, 0, 0, 0);

    while start.elapsed() < WARM_UP + measured {
        let counts = start.elapsed() >= WARM_UP;
        while let Some(ending) = calls.try_join_next() {
            let ending = ending?;
            commits += u32::from(counts && ending == Ending::Committed);
            refusals += u32::from(counts && ending == Ending::Refused);
        }

        let is_due = match load {
            Load::Calm { open_calls } => calls.len() < open_calls,
            Load::Fixed { per_second } => f64::from(started) < per_second * start.elapsed().as_secs_f64(),
        };
        if is_due {
            started += 1;
            late_starts += u32::from(counts);
            let call = pay(NEXT_ORDER.fetch_add(1, Relaxed));
            calls.spawn(async move { record(call.await) });
        } else {
            sleep(Duration::from_millis(1)).await;
        }
    }

    // Each connection may be committing when its call is cancelled. The pause lets the cancelled calls roll back.
    calls.shutdown().await;
    UNKNOWN_OUTCOMES.fetch_add(CONNECTIONS, Relaxed);
    sleep(Duration::from_secs(1)).await;
    Ok(Results {
        commit_rate: f64::from(commits) / measured.as_secs_f64(),
        refused_share: f64::from(refusals) / f64::from(late_starts),
    })
}

#[derive(PartialEq)]
enum Ending {
    Committed,
    Refused,
    Failed,
}

/// Counts the `result` of a call for the comparison with the stored rows.
fn record(result: anyhow::Result<()>) -> Ending {
    let Err(error) = result else {
        COMMITS.fetch_add(1, Relaxed);
        return Ending::Committed;
    };

    let error = error.downcast_ref::<Error>();
    UNKNOWN_OUTCOMES.fetch_add(error.is_some_and(Error::may_have_committed).into(), Relaxed);
    if matches!(error, Some(Error::Overloaded { .. })) { Ending::Refused } else { Ending::Failed }
}

/// Returns the largest resident memory that this process has had, which only Linux reports.
fn peak_megabytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kibibytes = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"))?;
    Some(kibibytes.trim().parse::<u64>().ok()? * 1024 / 1_000_000)
}
