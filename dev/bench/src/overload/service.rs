//! One service with the pool that the checklist recommends, and the load that it gets.
//!
//! Each call locks a new path, inserts a row and sleeps, and the baseline does the same without a lock. The calm
//! rate is measured with as many open calls as the pool has connections. Calls then start at a multiple of that
//! rate, however many are open. The benchmark fails if the rows contradict the calls' results.

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::{Duration, Instant},
};

use anyhow::ensure;
use clap::{Args, ValueEnum};
use tokio::{task::JoinSet, time::sleep};
use zklock::{
    Locks,
    sqlx::{self, Pool, pool::PoolOptions},
    zk_lock,
};

use crate::report::number;

const BODY: Duration = Duration::from_millis(100);
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(1);
const WAIT: Duration = Duration::from_secs(3);
/// The time in which the queues fill, and whose commits do not count.
const WARM_UP: Duration = Duration::from_secs(3);
const MEASURED: Duration = Duration::from_secs(4);

const CROWDED_ACCOUNT: u32 = u32::MAX;

static NEXT_ORDER: AtomicU32 = AtomicU32::new(0);
static COMMITS: AtomicU32 = AtomicU32::new(0);
static UNKNOWN_OUTCOMES: AtomicU32 = AtomicU32::new(0);
static OPENED_CONNECTIONS: AtomicU32 = AtomicU32::new(0);

#[derive(Args)]
pub(crate) struct Service {
    way: Way,
    connections: u32,
    database: String,
    /// The lock store, if that is not the database.
    store: Option<String>,
    #[arg(long)]
    max_calls: Option<usize>,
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
        // The server may still be busy with abandoned connections, so this pool has sqlx's long timeout.
        let pool = Pool::<$database>::connect(&$service.database).await?;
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
        let options = PoolOptions::new().max_connections(self.connections).after_connect(|_, _| {
            OPENED_CONNECTIONS.fetch_add(1, Relaxed);
            Box::pin(async { Ok(()) })
        });
        let pool = options.acquire_timeout(ACQUIRE_TIMEOUT).connect(&self.database).await?;
        let builder = match &self.store {
            Some(store) => Locks::builder(store).pool(pool.clone()),
            None => Locks::database(pool.clone()),
        };
        builder.default_wait(WAIT).max_calls(self.max_calls).await?.install();
        Ok(pool)
    }

    /// `pay` takes an account and an order.
    async fn measure<F>(&self, pay: impl Fn(u32, u32) -> F) -> anyhow::Result<()>
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let pay_new = |order| pay(order, order);
        let calm = commit_rate(Load::Calm { open_calls: self.connections as usize }, pay_new).await?;
        let opened = OPENED_CONNECTIONS.load(Relaxed);
        let max_calls = self.max_calls.map_or("none".to_owned(), |limit| limit.to_string());
        println!("{}\n{max_calls}\n{}", self.connections, number(calm));

        let load = |factor| Load::Fixed { per_second: calm * factor };
        for factor in [5.0, 50.0] {
            println!("{}", number(commit_rate(load(factor), pay_new).await? / calm));
            println!("{}", peak_megabytes().map_or("unknown".to_owned(), |peak| peak.to_string()));
        }

        // Without a limit, the server would still be busy with the last load.
        if self.max_calls.is_some() {
            let crowd = commit_rate(load(50.0), |order| pay(CROWDED_ACCOUNT, order));
            let (others, _) = tokio::try_join!(commit_rate(load(0.5), pay_new), crowd)?;
            print!("{}", number(others / (calm * 0.5)));
        }
        println!("\n{}", OPENED_CONNECTIONS.load(Relaxed) - opened);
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

/// Returns the commits per second under `load`, after all calls have ended.
async fn commit_rate<F>(load: Load, pay: impl Fn(u32) -> F) -> anyhow::Result<f64>
where
    F: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let (start, mut calls, mut started, mut measured) = (Instant::now(), JoinSet::new(), 0, 0);
    while start.elapsed() < WARM_UP + MEASURED {
        while let Some(counts) = calls.try_join_next() {
            measured += u32::from(counts?);
        }
        let is_due = match load {
            Load::Calm { open_calls } => calls.len() < open_calls,
            Load::Fixed { per_second } => f64::from(started) < per_second * start.elapsed().as_secs_f64(),
        };
        if is_due {
            started += 1;
            let call = pay(NEXT_ORDER.fetch_add(1, Relaxed));
            calls.spawn(async move {
                record(call.await) && (WARM_UP..WARM_UP + MEASURED).contains(&start.elapsed())
            });
        } else {
            sleep(Duration::from_millis(1)).await;
        }
    }
    measured += calls.join_all().await.into_iter().map(u32::from).sum::<u32>();
    Ok(f64::from(measured) / MEASURED.as_secs_f64())
}

/// Counts the `result` of a call, and returns whether the call has succeeded.
fn record(result: anyhow::Result<()>) -> bool {
    let Err(error) = result else {
        COMMITS.fetch_add(1, Relaxed);
        return true;
    };
    let is_unknown = error.downcast_ref().is_some_and(zklock::Error::may_have_committed);
    UNKNOWN_OUTCOMES.fetch_add(is_unknown.into(), Relaxed);
    false
}

/// Returns the largest resident memory that this process has had, which only Linux reports.
fn peak_megabytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kibibytes = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"))?;
    Some(kibibytes.trim().parse::<u64>().ok()? * 1024 / 1_000_000)
}
