//! A payment service on PostgreSQL, with what it needs in production. It starts before its database,
//! migrates the schema, serves metrics and a readiness probe, retries, and shuts down gracefully.
//!
//! ```sh
//! export DATABASE_URL=postgres://localhost/shop
//! cargo run --example production_service --features metrics,postgres
//! curl -i http://127.0.0.1:8080/ready
//! curl -i -X POST -H 'Idempotency-Key: 1' 'http://127.0.0.1:8080/accounts/7/deposits?cents=100'
//! curl -i -X POST -H 'Idempotency-Key: 2' 'http://127.0.0.1:8080/accounts/7/payments?cents=30'
//! ```
//!
//! The example leaves out authentication.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use axum::{
    Router,
    extract::{Path, Query, State},
    http::{HeaderMap, StatusCode, header::RETRY_AFTER},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tokio::{
    net::TcpListener,
    time::{sleep, timeout},
};
use zklock::{
    Error, Health, Locks, MetricsObserver,
    sqlx::{self, PgConnection, postgres::PgPoolOptions},
    zk_lock,
};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // In production, add a writer that never blocks. See docs/operating/monitoring.md#logging-must-not-block.
    tracing_subscriber::fmt().init();

    let url = std::env::var("DATABASE_URL").map_err(|error| anyhow::anyhow!("DATABASE_URL: {error}"))?;
    serve(&url, TcpListener::bind("127.0.0.1:8080").await?, Locks::drain_on_signal).await
}

/// Runs the service until the future of `until_stopped` completes, and then shuts it down.
pub(crate) async fn serve<F: Future<Output = ()> + Send + 'static>(
    url: &str,
    listener: TcpListener,
    until_stopped: impl FnOnce(&Locks) -> std::io::Result<F>,
) -> anyhow::Result<()> {
    // The recorder must be installed before the observer is created.
    let metrics = install_recorder()?;

    // Neither step waits for the database.
    let pool = PgPoolOptions::new().idle_timeout(Duration::from_mins(1)).connect_lazy(url)?;
    let locks = Locks::database(pool.clone()).observer(MetricsObserver::new()).connect_lazy()?;
    let stop = until_stopped(&locks)?;

    let service = Service { locks: locks.clone(), is_migrated: Arc::default() };
    tokio::spawn(service.clone().migrate());
    let router = Router::new()
        .route("/accounts/{account}/deposits", post(deposit))
        .route("/accounts/{account}/payments", post(pay))
        .route("/ready", get(async |service: State<Service>| service.check_ready()))
        .route("/metrics", get(async move || metrics.render()))
        .with_state(service);

    // The limit must end well before the process is killed, which Kubernetes does after 30 s by default.
    let server = axum::serve(listener, router).with_graceful_shutdown(stop);
    locks.shutdown_after(server, Duration::from_secs(20)).await?;
    // A request that hangs outside a locked call may still have a connection.
    timeout(Duration::from_secs(1), pool.close()).await.ok();
    Ok(())
}

fn install_recorder() -> anyhow::Result<PrometheusHandle> {
    let buckets = [0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10.0];
    let metrics = PrometheusBuilder::new().set_buckets(&buckets)?.install_recorder()?;
    // Without upkeep, the recorder keeps every sample until the next scrape. This task ends with the
    // process.
    let upkeep = metrics.clone();
    tokio::spawn(async move {
        loop {
            sleep(Duration::from_secs(5)).await;
            upkeep.run_upkeep();
        }
    });
    Ok(metrics)
}

#[derive(Clone)]
struct Service {
    locks: Locks,
    is_migrated: Arc<AtomicBool>,
}

impl Service {
    /// Migrates the schema as soon as the database can be reached. This example has no migration tool, so
    /// it lets zklock create its own tables. `docs/operating/migrations.md` shows the alternative.
    async fn migrate(self) {
        while let Err(error) = self.create_accounts().await {
            if self.locks.health() == Health::ShuttingDown || self.locks.is_closed() {
                return;
            }
            tracing::warn!(%error, "the migration failed, and will be tried again");
            sleep(Duration::from_secs(1)).await;
        }
        self.is_migrated.store(true, Ordering::Relaxed);
    }

    /// Every instance calls this function. One runs the body, and the others wait until it has committed.
    #[zk_lock(
        path = "/migrations/1",
        once(name = "migration"),
        wait = "1m",
        locks = self.locks,
        transactional
    )]
    async fn create_accounts(&self, #[tx] tx: &mut PgConnection) -> anyhow::Result<()> {
        sqlx::query("CREATE TABLE accounts (id bigint PRIMARY KEY, cents bigint NOT NULL)")
            .execute(tx)
            .await?;
        Ok(())
    }

    fn check_ready(&self) -> Result<(), Problem> {
        let is_ready = self.is_migrated.load(Ordering::Relaxed) && self.locks.health().is_ready();
        if is_ready { Ok(()) } else { Err(Problem::NotReady) }
    }

    /// Answers a request to change a balance by `cents`.
    async fn handle(&self, account: i64, cents: i64, headers: &HeaderMap) -> Result<String, Problem> {
        let key = headers.get("Idempotency-Key").and_then(|key| key.to_str().ok());
        let key = key.filter(|key| !key.is_empty()).ok_or(Problem::NoKey)?;
        self.check_ready()?;
        self.book(account, cents, key).await
    }

    /// Changes the balance once for each key, and returns the response body. A repeat gets the same body.
    #[zk_lock(
        path = "/accounts/{account}",
        once(name = "book", key = "{account} {key}", same = "{cents}", keep = "30d"),
        retry = 3,
        locks = self.locks,
        transactional
    )]
    async fn book(
        &self,
        account: i64,
        cents: i64,
        key: &str,
        #[tx] tx: &mut PgConnection,
    ) -> Result<String, Problem> {
        let read = sqlx::query_scalar("SELECT cents FROM accounts WHERE id = $1").bind(account);
        let before: i64 = read.fetch_optional(&mut *tx).await?.unwrap_or(0);
        let after = before.checked_add(cents).filter(|after| *after >= 0).ok_or(Problem::Declined)?;
        let write = "INSERT INTO accounts VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET cents = $2";
        sqlx::query(write).bind(account).bind(after).execute(tx).await?;
        Ok(format!("the balance is {after}"))
    }
}

#[derive(serde::Deserialize)]
struct Amount {
    cents: u32,
}

async fn deposit(
    State(service): State<Service>,
    Path(account): Path<i64>,
    Query(amount): Query<Amount>,
    headers: HeaderMap,
) -> Result<String, Problem> {
    service.handle(account, i64::from(amount.cents), &headers).await
}

async fn pay(
    State(service): State<Service>,
    Path(account): Path<i64>,
    Query(amount): Query<Amount>,
    headers: HeaderMap,
) -> Result<String, Problem> {
    service.handle(account, -i64::from(amount.cents), &headers).await
}

/// `#[from]` keeps the database's error as a source, in which `retry` recognizes a conflict.
#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error("the header Idempotency-Key is missing")]
    NoKey,
    #[error("not ready")]
    NotReady,
    #[error("declined")]
    Declined,
    #[error(transparent)]
    Lock(#[from] Error),
    #[error(transparent)]
    Query(#[from] sqlx::Error),
}

impl IntoResponse for Problem {
    /// Error messages can name hosts and keys, so they go to the log and not to the client.
    fn into_response(self) -> Response {
        let (status, text, may_retry) = match self {
            Self::NoKey => (400, self.to_string(), false),
            Self::NotReady => (503, self.to_string(), true),
            Self::Declined => (402, self.to_string(), false),
            // zklock warns of an overload itself. A line for each refused request would flood the log.
            Self::Lock(error @ Error::Overloaded { .. }) => (503, error.kind().to_owned(), true),
            Self::Lock(error) => {
                tracing::warn!(kind = error.kind(), %error, "a locked call failed");
                // After `Closed`, the client's next attempt reaches another instance.
                let is_closed = matches!(error, Error::Closed { .. }) && !error.may_have_committed();
                let may_retry = error.is_retryable() || is_closed;
                (error.http_status(), error.kind().to_owned(), may_retry)
            }
            // The idempotency key makes a repeat safe, even after a restart of the database.
            Self::Query(error) => {
                tracing::warn!(%error, "a query failed");
                (503, "query failed".to_owned(), true)
            }
        };
        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        (status, may_retry.then_some([(RETRY_AFTER, "1")]), text).into_response()
    }
}
