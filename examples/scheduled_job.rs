//! A job that every instance schedules, but that runs only once per period.
//!
//! Run `cargo run --example scheduled_job --features sqlite -- interval` several times in one
//! directory. Every five seconds, one of the processes writes the report. Pass `cron` or `apalis`
//! instead of `interval` to use those schedulers. Ctrl-C lets a running report finish.

use std::time::Duration;

use apalis::prelude::WorkerBuilder;
use apalis_cron::{CronScheduler, Tick};
use tokio_cron_scheduler::{Job, JobScheduler};
use zklock::{Locks, zk_lock};

#[zk_lock(path = "/jobs/report", once_per = "5s", timeout = "4s")]
async fn report() -> anyhow::Result<()> {
    tokio::time::sleep(Duration::from_secs(1)).await;
    println!("process {} has written the report", std::process::id());
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let scheduler = std::env::args().nth(1).unwrap_or_else(|| "interval".to_owned());
    let locks = Locks::connect("sqlite://reports.db?mode=rwc").await?;
    locks.install();
    let job = || async { report().await.unwrap_or_else(|error| eprintln!("no report: {error:#}")) };
    // The scheduler keeps running during the shutdown, because dropping it could interrupt a report.
    let stop = async {
        tokio::signal::ctrl_c().await?;
        locks.shutdown(Duration::from_secs(5)).await;
        Ok(())
    };
    tokio::select! {
        result = schedule(&scheduler, 5, job) => result,
        result = stop => result,
    }
}

/// Calls `job` at least once in every `period` seconds. `period` must be a divisor of 60.
pub(crate) async fn schedule<J, F>(scheduler: &str, period: u64, job: J) -> anyhow::Result<()>
where
    J: Fn() -> F + Clone + Send + Sync + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let expression = format!("*/{period} * * * * *");
    match scheduler {
        // A tokio interval is aligned to the start of the process, not to the clock. It ticks twice
        // per period so that it never skips one. The extra call only reads the job's record.
        "interval" => {
            let mut ticks = tokio::time::interval(Duration::from_secs(period) / 2);
            loop {
                ticks.tick().await;
                job().await;
            }
        }
        "cron" => {
            let scheduler = JobScheduler::new().await?;
            scheduler.add(Job::new_async(expression, move |_, _| Box::pin(job()))?).await?;
            scheduler.start().await?;
            std::future::pending().await
        }
        // An apalis worker exits when a tick is in the past, for example after the process was
        // paused, so this loop restarts the worker.
        "apalis" => loop {
            let (job, ticks) = (job.clone(), CronScheduler::new(expression.parse::<cron::Schedule>()?));
            let worker = WorkerBuilder::new("report").backend(ticks).build(move |_: Tick| job());
            if let Err(error) = worker.run().await {
                eprintln!("restarting the worker: {error}");
            }
        },
        other => anyhow::bail!("{other:?} is no scheduler; write `interval`, `cron` or `apalis`"),
    }
}
