//! A job that every instance schedules, but that commits only once per due time.
//!
//! Run `cargo run --example scheduled_job --features sqlite -- interval` several times in one
//! directory. Every five seconds, one of the processes writes the report. Pass `cron` or `apalis`
//! instead of `interval` to use those schedulers.

use std::time::{Duration, SystemTime};

use apalis::prelude::WorkerBuilder;
use apalis_cron::{CronScheduler, Tick};
use tokio_cron_scheduler::{Job, JobScheduler};
use zklock::{
    Locks,
    sqlx::{self, SqliteConnection, SqlitePool},
    zk_lock,
};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let scheduler = std::env::args().nth(1).unwrap_or_else(|| "interval".to_owned());
    start(SqlitePool::connect("sqlite://reports.db?mode=rwc").await?).await?.install();
    schedule(&scheduler, 5, |due| async move {
        match report(due, std::process::id()).await {
            Ok(author) => println!("the report of {due} is by process {author}"),
            Err(error) => eprintln!("no report of {due} from this process: {error:#}"),
        }
    })
    .await
}

pub(crate) async fn start(pool: SqlitePool) -> anyhow::Result<Locks> {
    let table = "CREATE TABLE IF NOT EXISTS reports (due integer NOT NULL, author integer NOT NULL)";
    sqlx::query(table).execute(&pool).await?;
    Ok(Locks::database(pool).await?)
}

/// Writes the report for `due` and returns the instance that wrote it. The due time, in seconds
/// since the Unix epoch, is the idempotency key.
#[zk_lock(path = "/jobs/report", once = "{due}", keep = "7d", timeout = "1m", wait = "2m", transactional)]
pub(crate) async fn report(due: u64, instance: u32, #[tx] tx: &mut SqliteConnection) -> anyhow::Result<u32> {
    let insert = sqlx::query("INSERT INTO reports (due, author) VALUES ($1, $2)");
    insert.bind(i64::try_from(due)?).bind(instance).execute(tx).await?;
    Ok(instance)
}

/// Calls `job` with the due time every `period` seconds. `period` must be a divisor of 60.
pub(crate) async fn schedule<J, F>(scheduler: &str, period: u64, job: J) -> anyhow::Result<()>
where
    J: Fn(u64) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let expression = format!("*/{period} * * * * *");
    match scheduler {
        // A tokio interval is aligned to the start of the process, not to the clock. It ticks twice
        // per period so that it never skips one. The extra call returns the stored result, or
        // retries the job if the first call failed.
        "interval" => {
            let mut ticks = tokio::time::interval(Duration::from_secs(period) / 2);
            loop {
                ticks.tick().await;
                job(last_due(period)).await;
            }
        }
        // tokio-cron-scheduler does not pass the due time to the job, so the job derives it from
        // the clock.
        "cron" => {
            let scheduler = JobScheduler::new().await?;
            scheduler.add(Job::new_async(expression, move |_, _| Box::pin(job(last_due(period))))?).await?;
            scheduler.start().await?;
            std::future::pending().await
        }
        // apalis passes the due time with each tick. Its worker exits when a tick is in the past,
        // for example after the process was paused, so this loop restarts the worker.
        "apalis" => loop {
            let (job, ticks) = (job.clone(), CronScheduler::new(expression.parse::<cron::Schedule>()?));
            let worker = WorkerBuilder::new("report")
                .backend(ticks)
                .build(move |tick: Tick| job(tick.get_timestamp()));
            if let Err(error) = worker.run().await {
                eprintln!("restarting the worker: {error}");
            }
        },
        other => anyhow::bail!("{other:?} is no scheduler; write `interval`, `cron` or `apalis`"),
    }
}

/// Returns the current Unix time, rounded down to a multiple of `period` seconds.
fn last_due(period: u64) -> u64 {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    now - now % period
}
