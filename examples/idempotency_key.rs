//! A payment endpoint that accepts an `Idempotency-Key` header. However often a client sends the
//! request, the service makes the payment once.
//!
//! Start the service on port 8080 and send a payment:
//!
//! ```sh
//! cargo run --example idempotency_key --features sqlite
//! curl -i -H 'Idempotency-Key: 1' 'http://127.0.0.1:8080/payments?account=7&cents=100' -X POST
//! ```

use axum::{
    Router,
    extract::{Query, State},
    http::{HeaderMap, StatusCode},
    routing::post,
};
use zklock::{
    Error, Locks,
    sqlx::{self, SqliteConnection, SqlitePool},
    zk_lock,
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let pool = SqlitePool::connect("sqlite://payments.db?mode=rwc").await?;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:8080").await?;
    Ok(axum::serve(listener, service(pool).await?).await?)
}

/// Records a payment once per key. Each key has its own lock, and `wait = "0s"` makes a retry fail
/// immediately with `Error::Busy` while the first request is still running.
#[zk_lock(
    path = "/payments/{key}",
    once,
    same = "{account} {cents}",
    keep = "24h",
    timeout = "30s",
    wait = "0s",
    locks = locks,
    transactional
)]
async fn pay(
    locks: &Locks,
    key: &str,
    account: i64,
    cents: i64,
    #[tx] tx: &mut SqliteConnection,
) -> Result<i64, Problem> {
    let paid = sqlx::query("INSERT INTO payments (account, cents) VALUES ($1, $2)").bind(account).bind(cents);
    Ok(paid.execute(tx).await?.last_insert_rowid())
}

pub(crate) async fn service(pool: SqlitePool) -> Result<Router, Problem> {
    sqlx::query(
        "CREATE TABLE IF NOT EXISTS payments (id INTEGER PRIMARY KEY, account INTEGER, cents INTEGER)",
    )
    .execute(&pool)
    .await?;
    // In production, use the address of a lock store that all instances share.
    let locks = Locks::builder("memory:").pool(pool).connect().await?;
    Ok(Router::new().route("/payments", post(handle)).with_state(locks))
}

#[derive(serde::Deserialize)]
struct Payment {
    account: i64,
    cents: i64,
}

async fn handle(
    State(locks): State<Locks>,
    headers: HeaderMap,
    Query(payment): Query<Payment>,
) -> (StatusCode, String) {
    let Some(key) = headers.get("Idempotency-Key").and_then(|key| key.to_str().ok()) else {
        return (StatusCode::BAD_REQUEST, "the header Idempotency-Key is missing".to_owned());
    };
    match pay(&locks, key, payment.account, payment.cents).await {
        // Every request with this key gets the same payment id.
        Ok(id) => (StatusCode::OK, format!("payment {id}")),
        Err(Problem::Lock(error)) => (status(&error), error.to_string()),
        Err(Problem::Database(error)) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

fn status(error: &Error) -> StatusCode {
    match error {
        // The client sent an empty key.
        Error::InvalidKey { .. } | Error::InvalidPath { .. } => StatusCode::BAD_REQUEST,
        // The first request with this key is still running.
        Error::Busy { .. } => StatusCode::CONFLICT,
        // The client has already used this key for a different payment.
        Error::KeyReused { .. } => StatusCode::UNPROCESSABLE_ENTITY,
        // The client should retry. With `once`, a retry is safe even if the reply to COMMIT was
        // lost.
        error if error.is_retryable() => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[derive(Debug)]
pub(crate) enum Problem {
    Lock(Error),
    Database(sqlx::Error),
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        Self::Lock(error)
    }
}

impl From<sqlx::Error> for Problem {
    fn from(error: sqlx::Error) -> Self {
        Self::Database(error)
    }
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Lock(error) => error.fmt(f),
            Self::Database(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Problem {}
