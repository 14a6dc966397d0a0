use std::time::Duration;

use anyhow::Result;
use sqlx::{PgConnection, PgPool};
use tokio::net::TcpListener;
use zklock::{Due, Locks, zk_lock};

#[zk_lock(path = "/jobs/report", cron = "0 3 * * *", zone = "Europe/Berlin", timeout = "10m", transactional)]
pub async fn report(#[due] due: Due, #[tx] tx: &mut PgConnection) -> Result<()> {
    let insert = sqlx::query("INSERT INTO reports SELECT CAST($1 AS date), sum(cents) FROM accounts");
    insert.bind(due.date()).execute(tx).await?;
    Ok(())
}

pub async fn serve(pool: PgPool, listener: TcpListener, app: axum::Router) -> Result<()> {
    let locks = Locks::database(pool).await?;
    locks.install();
    locks.schedule(report)?;

    let server = axum::serve(listener, app).with_graceful_shutdown(locks.drain_on_signal()?);
    locks.shutdown_after(server, Duration::from_secs(20)).await?;
    Ok(())
}
