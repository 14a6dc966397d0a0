//! A service that follows the advice of `docs/operating/checklist.md`.

use std::time::Duration;

use axum::{
    Router,
    http::{StatusCode, header::RETRY_AFTER},
    response::{IntoResponse, Response},
};
use sqlx::{PgConnection, PgPool, postgres::PgPoolOptions};
use tokio::{net::TcpListener, time::timeout};
use zklock::{Locks, zk_lock};

pub(crate) async fn connect(url: &str) -> anyhow::Result<(PgPool, Locks)> {
    let pool = PgPoolOptions::new().idle_timeout(Duration::from_mins(1)).connect(url).await?;
    let locks = Locks::database(pool.clone()).await?;
    Ok((pool, locks))
}

/// Moves money at most once for each `key`, and returns the payer's new balance.
#[zk_lock(
    path = ["/accounts/{from}", "/accounts/{to}"],
    once(name = "transfer", key = "{from} {key}", same = "{to} {cents}", keep = "30d"),
    retry = 3,
    locks = locks,
    transactional
)]
pub(crate) async fn transfer(
    locks: &Locks,
    key: &str,
    from: i64,
    to: i64,
    cents: u32,
    #[tx] tx: &mut PgConnection,
) -> Result<i64, PaymentError> {
    if from == to {
        return Err(PaymentError::Declined("the accounts must differ"));
    }

    let balance = add(tx, from, -i64::from(cents)).await?;
    add(tx, to, i64::from(cents)).await?;
    Ok(balance)
}

async fn add(tx: &mut PgConnection, id: i64, cents: i64) -> Result<i64, PaymentError> {
    let update = sqlx::query_scalar("UPDATE accounts SET cents = cents + $1 WHERE id = $2 RETURNING cents");
    match update.bind(cents).bind(id).fetch_optional(tx).await? {
        None => Err(PaymentError::Declined("no such account")),
        Some(balance) if balance < 0 => Err(PaymentError::Declined("insufficient funds")),
        Some(balance) => Ok(balance),
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum PaymentError {
    #[error("{0}")]
    Declined(&'static str),
    #[error(transparent)]
    Lock(#[from] zklock::Error),
    #[error(transparent)]
    Database(#[from] sqlx::Error),
}

impl IntoResponse for PaymentError {
    fn into_response(self) -> Response {
        match self {
            Self::Declined(reason) => (StatusCode::UNPROCESSABLE_ENTITY, reason).into_response(),
            Self::Lock(error) => error.into_response(),
            // The idempotency key makes a repeat safe, even after a restart of the database.
            Self::Database(error) => {
                tracing::warn!(%error, "a query failed");
                (StatusCode::SERVICE_UNAVAILABLE, [(RETRY_AFTER, "1")]).into_response()
            }
        }
    }
}

pub(crate) async fn serve(
    listener: TcpListener,
    app: Router,
    pool: PgPool,
    locks: Locks,
) -> anyhow::Result<()> {
    let server = axum::serve(listener, app).with_graceful_shutdown(locks.drain_on_signal()?);
    locks.shutdown_after(server, Duration::from_secs(20)).await?;
    // A request that hangs outside a locked call may still have a connection.
    timeout(Duration::from_secs(1), pool.close()).await.ok();
    Ok(())
}
