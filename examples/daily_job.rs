//! A job that is due at 02:30 in Berlin, and that commits once on each day, even when the clocks change.
//!
//! The periods of `once_per` are counted in UTC, but a local day can have 23 or 25 hours, and 02:30 can come twice or
//! not at all. This job therefore uses the local date as the key of `once`. Every instance tries the job once a minute,
//! and all calls but the first find the key. A failed run leaves no key, so the next call repeats it.
//!
//! The first start runs the job for the latest due date. If no run succeeds for a whole day, call `bill` for that
//! date. `once` covers only the transaction, so send emails through an outbox, as `outbox.rs` does.
//!
//! ```sh
//! DATABASE_URL=postgres://localhost/shop cargo run --example daily_job --features postgres
//! ```

use std::time::Duration;

use anyhow::Result;
use zklock::{
    Error, Locks,
    sqlx::{self, PgConnection, PgPool},
    zk_lock,
};

pub(crate) const TABLE: &str = "CREATE TABLE IF NOT EXISTS billing_runs (day date NOT NULL)";

const BILLING: Schedule = Schedule { time: "02:30", zone: "Europe/Berlin" };

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().init();
    let pool = PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    sqlx::raw_sql(TABLE).execute(&pool).await?;
    let locks = Locks::database(pool.clone()).await?;

    tokio::spawn(keep_billing(locks.clone(), pool));
    tokio::signal::ctrl_c().await?;
    locks.shutdown(Duration::from_secs(20)).await;
    Ok(())
}

pub(crate) async fn keep_billing(locks: Locks, pool: PgPool) {
    loop {
        // Each call gets its own task, so that a panic does not end this loop.
        let call = tokio::spawn(bill_if_due(locks.clone(), pool.clone()));
        if let Err(error) = call.await.unwrap_or_else(|panic| Err(panic.into())) {
            match error.downcast_ref() {
                Some(Error::Closed { .. }) => return,
                Some(Error::Busy { .. }) => tracing::debug!("another instance is billing"),
                _ => tracing::error!("billing has failed: {error:#}"),
            }
        }
        tokio::time::sleep(Duration::from_mins(1)).await;
    }
}

async fn bill_if_due(locks: Locks, pool: PgPool) -> Result<()> {
    // The database's clock decides, because a host with a wrong clock would use up the key of a future day.
    let now: String = sqlx::query_scalar("SELECT now()::text").fetch_one(&pool).await?;
    bill(&locks, &BILLING.latest_due_date(&pool, &now).await?).await
}

/// Bills one day. `keep` must exceed the longest delay with which anything calls this function for a past day.
#[zk_lock(
    path = "/jobs/bill",
    once(name = "bill", key = "{day}", keep = "90d"),
    timeout = "10m",
    wait = "0s",
    locks = locks,
    transactional
)]
pub(crate) async fn bill(locks: &Locks, day: &str, #[tx] tx: &mut PgConnection) -> Result<()> {
    sqlx::query("INSERT INTO billing_runs VALUES ($1::date)").bind(day).execute(tx).await?;
    tracing::info!(day, "billing");
    Ok(())
}

/// A time of day in a time zone.
pub(crate) struct Schedule {
    pub(crate) time: &'static str,
    pub(crate) zone: &'static str,
}

impl Schedule {
    /// Returns the last local date whose `time` has passed at `now`, such as `2027-10-31`.
    ///
    /// When the clocks go back, the result can return to the previous date for a while, whose key is already stored.
    /// When they jump over `time`, the date becomes due at that jump.
    pub(crate) async fn latest_due_date(&self, pool: &PgPool, now: &str) -> Result<String> {
        let date = "SELECT to_char(($1::timestamptz AT TIME ZONE $2) - $3::interval, 'YYYY-MM-DD')";
        Ok(sqlx::query_scalar(date).bind(now).bind(self.zone).bind(self.time).fetch_one(pool).await?)
    }
}
