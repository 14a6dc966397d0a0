//! A webhook that calls a slow provider under a lock, and whose sender may hang up and deliver again.
//!
//! axum drops a handler when its client disconnects. That would stop the body and release the lock while the provider
//! is still working, so the next delivery would call the provider beside the first. The handler therefore spawns the
//! call. The next delivery waits for the lock, and then finds the order captured.
//!
//! ```sh
//! DATABASE_URL=postgres://localhost/shop cargo run --example webhook --features postgres
//! curl -X POST --max-time 1 localhost:8080/orders/7/authorized    # hangs up
//! curl -X POST localhost:8080/orders/7/authorized
//! ```

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    routing::post,
};
use tracing::Instrument as _;
use zklock::{
    Locks,
    sqlx::{self, PgPool},
    zk_lock,
};

pub(crate) const TABLE: &str = "CREATE TABLE IF NOT EXISTS captures (order_id bigint PRIMARY KEY)";

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let pool = PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    sqlx::raw_sql(TABLE).execute(&pool).await?;
    let locks = Locks::database(pool.clone()).await?;

    let service = router(Shop { locks: locks.clone(), pool, provider: SlowProvider });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:8080").await?;
    let server = axum::serve(listener, service).with_graceful_shutdown(locks.drain_on_signal()?);

    // The server does not wait for the calls whose senders have hung up, but the shutdown does.
    let is_clean = locks.shutdown_after(server, Duration::from_secs(25)).await?;
    anyhow::ensure!(is_clean, "some captures did not finish");
    Ok(())
}

pub(crate) struct Shop<P> {
    pub(crate) locks: Locks,
    pub(crate) pool: PgPool,
    pub(crate) provider: P,
}

pub(crate) fn router<P: Provider>(shop: Shop<P>) -> Router {
    Router::new().route("/orders/{order}/authorized", post(on_authorized::<P>)).with_state(Arc::new(shop))
}

/// Handles one delivery. A real service verifies the sender's signature first.
async fn on_authorized<P: Provider>(State(shop): State<Arc<Shop<P>>>, Path(order): Path<i64>) -> StatusCode {
    // The task logs its own failure, because this handler may be gone by then.
    let call = async move {
        let result = shop.capture(order).await;
        result.inspect_err(|error| tracing::warn!(order, "the capture has failed: {error:#}"))
    };

    match tokio::spawn(call.in_current_span()).await {
        Ok(Ok(())) => StatusCode::OK,
        // The sender will deliver again, which is safe after any failure.
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

impl<P: Provider> Shop<P> {
    /// Captures the payment of `order`, unless that has been done. The function has no transaction, so it occupies
    /// no connection while the provider works. `timeout` must exceed the provider's slowest reply.
    #[zk_lock(path = "/orders/{order}", timeout = "20s", locks = self.locks)]
    async fn capture(&self, order: i64) -> anyhow::Result<()> {
        let record = sqlx::query("SELECT FROM captures WHERE order_id = $1").bind(order);
        if record.fetch_optional(&self.pool).await?.is_some() {
            return Ok(());
        }

        // A timeout, a lost lock or a crash can still end this call between the request and its record. The next
        // delivery then repeats the request, and only the key lets the provider recognize that.
        self.provider.capture(order, &format!("capture-{order}")).await?;

        let insert = sqlx::query("INSERT INTO captures VALUES ($1) ON CONFLICT DO NOTHING").bind(order);
        insert.execute(&self.pool).await?;
        Ok(())
    }
}

/// The client of a payment provider, which carries out at most one request for each `idempotency_key`.
pub(crate) trait Provider: Send + Sync + 'static {
    fn capture(&self, order: i64, idempotency_key: &str) -> impl Future<Output = anyhow::Result<()>> + Send;
}

struct SlowProvider;

impl Provider for SlowProvider {
    async fn capture(&self, order: i64, idempotency_key: &str) -> anyhow::Result<()> {
        tokio::time::sleep(Duration::from_secs(3)).await;
        tracing::info!(order, idempotency_key, "the provider has captured the payment");
        Ok(())
    }
}
