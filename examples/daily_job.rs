//! A job that is due at 02:30 in Berlin, and that commits exactly once on each day, even when the clocks change.
//!
//! zklock stores the date in the job's transaction, and repeats a run that fails or is interrupted. That covers only the
//! transaction, so send emails through an outbox, as `outbox.rs` does.
//!
//! If your job has so far called a function with `once(name = "bill", key = "{day}")`, move that function's body into the
//! job. Keep the job's path, and add `once(name = "bill")`, so that the stored days still count.
//!
//! ```sh
//! DATABASE_URL=postgres://localhost/shop cargo run --example daily_job --features cron,postgres
//! ```

use std::time::Duration;

use anyhow::Result;
use zklock::{
    Due, Locks,
    sqlx::{self, PgConnection, PgPool},
    zk_lock,
};

pub(crate) const TABLE: &str = "CREATE TABLE IF NOT EXISTS billing_runs (day date NOT NULL)";

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().init();
    let pool = PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    sqlx::raw_sql(TABLE).execute(&pool).await?;
    let locks = Locks::database(pool).await?;

    locks.schedule(nightly)?;
    locks.drain_on_signal()?.await;
    locks.shutdown(Duration::from_secs(20)).await;
    Ok(())
}

#[zk_lock(
    path = "/jobs/nightly",
    cron = "30 2 * * *",
    zone = "Europe/Berlin",
    timeout = "15m",
    transactional
)]
pub(crate) async fn nightly(#[due] due: Due, #[tx] tx: &mut PgConnection) -> Result<()> {
    sqlx::query("INSERT INTO billing_runs VALUES ($1::date)").bind(due.date()).execute(tx).await?;
    Ok(())
}
