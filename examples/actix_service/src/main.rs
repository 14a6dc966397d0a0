//! A payment service on actix-web that stops without losing a payment or a receipt.
//!
//! actix-web drops a worker's runtime as soon as the worker has answered its last request. That would end the work of
//! `after_commit`, and break each pooled connection that the worker has opened. The handlers therefore pass every
//! call and every query to `MainRuntime`. Health checks and middleware must do the same, and jobs start from `main`.
//!
//! After SIGTERM, running requests, calls and receipts share the limit of `shutdown_after`. Keep it below the time
//! after which the process is killed. After SIGINT or SIGQUIT, actix-web drops the handlers at once, but the shutdown
//! still waits for their calls.
//!
//! ```sh
//! DATABASE_URL=postgres://localhost/shop cargo run -p actix_service
//! curl -X PUT --json 250 localhost:8080/accounts/7/payments/first
//! ```

use std::{env, time::Duration};

use actix_web::{App, HttpResponse, HttpServer, http::StatusCode, web};
use tokio::runtime::Handle;
use tracing::Instrument as _;
use zklock::{
    Locks,
    sqlx::{self, PgConnection, PgPool, postgres::PgPoolOptions},
    zk_lock,
};

const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS payments (id bigserial PRIMARY KEY, account bigint, cents bigint);
    CREATE TABLE IF NOT EXISTS customers (account bigint PRIMARY KEY, email text NOT NULL)";

// `#[actix_web::main]` would give the main runtime only one thread for all calls.
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // In production, add a writer that never blocks. See docs/operating/monitoring.md#logging-must-not-block.
    tracing_subscriber::fmt().init();

    let pool =
        PgPoolOptions::new().idle_timeout(Duration::from_mins(1)).connect(&env::var("DATABASE_URL")?).await?;
    sqlx::raw_sql(TABLES).execute(&pool).await?;

    let locks = Locks::database(pool.clone()).await?;
    locks.install();
    // actix-web listens for signals itself. This starts the limit of the shutdown, and stops new jobs and terms.
    drop(locks.drain_on_signal()?);

    // Take the handle here, because the closure of `HttpServer::new` runs on each worker.
    let runtime = web::Data::new(MainRuntime { handle: Handle::current(), pool: pool.clone() });
    let server = HttpServer::new(move || {
        App::new()
            .app_data(runtime.clone())
            .route("/accounts/{account}/payments/{key}", web::put().to(put_payment))
    });
    let address = env::var("ADDRESS").unwrap_or_else(|_| "127.0.0.1:8080".to_owned());
    let server = server.workers(4).bind(address)?;
    tracing::info!("serving http://{}", server.addrs()[0]);
    let server = async { server.run().await.inspect(|()| tracing::info!("the server has stopped")) };

    let is_clean = locks.shutdown_after(server, Duration::from_secs(25)).await?;
    anyhow::ensure!(is_clean, "some calls or receipts did not finish; see the log");
    pool.close().await;
    Ok(())
}

/// Runs work on the runtime of `main`, which outlives all workers.
struct MainRuntime {
    handle: Handle,
    pool: PgPool,
}

impl MainRuntime {
    /// Runs the future of `work` to its end, even if the handler is dropped. A panic becomes an error.
    ///
    /// Pass only the outermost call, because an inner call in its own task could not re-enter its caller's locks. A
    /// task does not inherit `Locks::scope` either.
    async fn run<T, F>(&self, work: impl FnOnce(PgPool) -> F) -> anyhow::Result<T>
    where
        T: Send + 'static,
        F: Future<Output = anyhow::Result<T>> + Send + 'static,
    {
        self.handle.spawn(work(self.pool.clone()).in_current_span()).await?
    }
}

async fn put_payment(
    runtime: web::Data<MainRuntime>,
    path: web::Path<(i64, String)>,
    web::Json(cents): web::Json<u32>,
) -> HttpResponse {
    let (account, key) = path.into_inner();
    match runtime.run(|pool| pay(pool, account, key, cents)).await {
        Ok(payment) => HttpResponse::Ok().json(payment),
        Err(error) => error_response(&error),
    }
}

#[zk_lock(
    path = "/accounts/{account}",
    once(name = "pay", key = "{account} {key}", same = "{cents}", skip(pool), keep = "30d"),
    retry = 3,
    transactional
)]
async fn pay(
    pool: PgPool,
    account: i64,
    key: String,
    cents: u32,
    #[tx] tx: &mut PgConnection,
) -> anyhow::Result<i64> {
    let insert = "INSERT INTO payments (account, cents) VALUES ($1, $2) RETURNING id";
    let payment = sqlx::query_scalar(insert).bind(account).bind(i64::from(cents)).fetch_one(&mut *tx).await?;
    zklock::after_commit(tx, send_receipt(pool, account, payment)).await?;
    Ok(payment)
}

async fn send_receipt(pool: PgPool, account: i64, payment: i64) -> sqlx::Result<()> {
    let select = "SELECT email FROM customers WHERE account = $1";
    let email: Option<String> = sqlx::query_scalar(select).bind(account).fetch_optional(&pool).await?;
    // A real service would call its mail provider here.
    tracing::info!(email, "sent the receipt for payment {payment}");
    Ok(())
}

/// Logs `error`, whose message can name hosts and other accounts, and gives the client only its kind.
fn error_response(error: &anyhow::Error) -> HttpResponse {
    // The idempotency key makes a repeat safe after any failed query.
    let is_retryable = zklock::is_retryable(&**error) || error.is::<sqlx::Error>();
    let (status, kind) = match error.downcast_ref::<zklock::Error>() {
        Some(error) => (error.http_status(), error.kind()),
        None if is_retryable => (503, "query failed"),
        None => (500, "internal"),
    };
    if kind != "overloaded" {
        tracing::warn!("a request failed: {error:#}");
    }
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = HttpResponse::build(status);
    // After `Closed`, the client's next attempt reaches another instance.
    if is_retryable || kind == "closed" {
        response.insert_header(("Retry-After", "1"));
    }
    response.body(kind)
}
