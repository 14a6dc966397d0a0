//! A payment endpoint that accepts an `Idempotency-Key` header. However often a client sends the
//! request, the service makes the payment once.
//!
//! Start the service on port 8080 and send a payment:
//!
//! ```sh
//! cargo run --example idempotency_key --features axum,sqlite
//! curl -i -H 'Idempotency-Key: 1' 'http://127.0.0.1:8080/payments?user=1&account=7&cents=100' -X POST
//! ```

use axum::{
    Router,
    extract::{Query, State},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::post,
};
use zklock::{
    Error, IdempotencyKey, Locks,
    sqlx::{self, SqliteConnection, SqlitePool},
    zk_lock,
};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let pool = SqlitePool::connect("sqlite://payments.db?mode=rwc").await?;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:8080").await?;
    Ok(axum::serve(listener, service(pool).await?).await?)
}

pub(crate) async fn service(pool: SqlitePool) -> anyhow::Result<Router> {
    let table =
        "CREATE TABLE IF NOT EXISTS payments (id INTEGER PRIMARY KEY, account INTEGER, cents INTEGER)";
    sqlx::query(table).execute(&pool).await?;
    // In production, use the address of a lock store that all instances share.
    let locks = Locks::builder("memory:").pool(pool).connect().await?;
    Ok(Router::new().route("/payments", post(pay)).with_state(locks))
}

#[derive(serde::Deserialize)]
struct Payment {
    /// A real service takes the user from its authentication instead.
    user: i64,
    account: i64,
    cents: u32,
}

/// Records a payment once per user and key. Without the user in `key`, two users who sent the same key would collide.
/// The key stays out of the path, because paths appear in spans and logs. `wait = "0s"` makes a request fail
/// immediately with `Error::Busy` while another payment of that user is running.
#[zk_lock(
    path = "/payments/{payment.user}",
    once(name = "pay", key = "{payment.user} {key}", same = "{payment.account} {payment.cents}", keep = "24h"),
    timeout = "30s",
    wait = "0s",
    locks = locks,
    transactional
)]
async fn pay(
    State(locks): State<Locks>,
    key: IdempotencyKey,
    Query(payment): Query<Payment>,
    #[tx] tx: &mut SqliteConnection,
) -> Result<String, Problem> {
    let insert = sqlx::query("INSERT INTO payments (account, cents) VALUES ($1, $2)");
    let paid = insert.bind(payment.account).bind(payment.cents).execute(tx).await?;
    Ok(format!("payment {}", paid.last_insert_rowid()))
}

enum Problem {
    Lock(Error),
    Query(sqlx::Error),
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        Self::Lock(error)
    }
}

impl From<sqlx::Error> for Problem {
    fn from(error: sqlx::Error) -> Self {
        Self::Query(error)
    }
}

impl IntoResponse for Problem {
    /// Error messages can name hosts, keys and tables, so the client never receives them.
    fn into_response(self) -> Response {
        match self {
            Self::Lock(Error::Busy { .. }) => {
                (StatusCode::CONFLICT, "an earlier payment is still running").into_response()
            }
            Self::Lock(error) => error.into_response(),
            Self::Query(error) => {
                tracing::error!(%error, "a query failed");
                (StatusCode::INTERNAL_SERVER_ERROR, "internal error").into_response()
            }
        }
    }
}
