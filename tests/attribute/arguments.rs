//! Tests of attribute arguments that are evaluated at run time, and of unusual parameters.

use std::{sync::Mutex, time::Duration};

use axum::{Json, Router, extract::Path, http::StatusCode, routing::post};
use zklock::{
    Error, Guard, Locks,
    sqlx::{SqliteConnection, raw_sql, sqlite::SqlitePoolOptions},
    zk_lock,
};
use zklock_fixtures::Outcome;

struct Config {
    limit: Duration,
    patience: Mutex<Option<Duration>>,
}

/// The `wait` expression creates a `MutexGuard`. It must be dropped before the body runs, or the
/// future would not be `Send`.
#[zk_lock(
    path = "/reports/{id}",
    timeout = config.limit,
    wait = *config.patience.lock().expect("no panic")
)]
async fn report(config: &Config, id: u64, #[guard] guard: &Guard) -> Result<Option<Duration>, Error> {
    tokio::task::yield_now().await;
    *config.patience.lock().expect("no panic") = Some(Duration::from_secs(id));
    Ok(guard.remaining())
}

#[zk_lock(path = "/free", timeout = limit)]
async fn may_be_free(limit: Option<Duration>, #[guard] guard: &Guard) -> Result<Option<Duration>, Error> {
    Ok(guard.remaining())
}

#[zk_lock(path = "/days", timeout = "1.5d")]
async fn days(#[guard] guard: &Guard) -> Result<Option<Duration>, Error> {
    Ok(guard.remaining())
}

fn is_about(remaining: Option<Duration>, limit: Duration) -> bool {
    remaining.is_some_and(|remaining| remaining <= limit && remaining > limit / 2)
}

#[tokio::test]
async fn limits_are_evaluated_at_each_call() -> Outcome {
    let locks = Locks::memory();
    let hour = Duration::from_hours(1);
    let config = Config { limit: hour, patience: Mutex::new(Some(Duration::ZERO)) };
    // Spawning proves that the future is `Send`.
    let spawned = async move { report(&Config { limit: 9 * hour, patience: Mutex::new(None) }, 1).await };
    assert!(is_about(tokio::spawn(locks.scope(spawned)).await??, 9 * hour));
    assert!(is_about(locks.scope(report(&config, 7)).await?, hour));
    assert_eq!(*config.patience.lock().expect("no panic"), Some(Duration::from_secs(7)));

    *config.patience.lock().expect("no panic") = Some(Duration::ZERO);
    let guard = locks.mutex("/reports/7").timeout(None).acquire().await?;
    let busy = locks.scope(report(&config, 7)).await;
    assert!(matches!(busy, Err(Error::Busy { .. })), "{busy:?}");
    guard.release().await?;

    assert_eq!(locks.scope(may_be_free(None)).await?, None);
    assert!(is_about(locks.scope(may_be_free(Some(hour))).await?, hour));
    let zero = locks.scope(may_be_free(Some(Duration::ZERO))).await;
    assert!(matches!(zero, Err(Error::Config { .. })), "{zero:?}");
    assert!(is_about(locks.scope(days()).await?, 36 * hour));
    Ok(())
}

struct Failure(Error);

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self(error)
    }
}

impl axum::response::IntoResponse for Failure {
    fn into_response(self) -> axum::response::Response {
        (StatusCode::SERVICE_UNAVAILABLE, self.0.to_string()).into_response()
    }
}

/// `debug_handler` checks every parameter that it sees. Placed below `zk_lock`, it sees only the
/// request's parameters, not `#[tx]`.
#[zk_lock(path = "/orders/{id}", transactional)]
#[axum::debug_handler]
async fn pay(
    Path(id): Path<i64>,
    #[tx] tx: &mut SqliteConnection,
    Json(cents): Json<i64>,
) -> Result<String, Failure> {
    raw_sql("SELECT 1").execute(tx).await.map_err(|_| Error::for_test("closed"))?;
    Ok(format!("{id}: {cents}"))
}

#[tokio::test]
async fn a_transactional_handler_works_with_debug_handler() -> Outcome {
    let pool = SqlitePoolOptions::new().max_connections(1).connect("sqlite::memory:").await?;
    let locks = Locks::builder("memory:").pool(pool).connect().await?;
    let _: Router = Router::new().route("/orders/{id}", post(pay));
    let answer = locks.scope(pay(Path(42), Json(100))).await;
    assert_eq!(answer.map_err(|failure| failure.0)?, "42: 100");
    Ok(())
}

#[zk_lock(path = "/measured", locks = locks, transactional)]
async fn measured(
    locks: &Locks,
    #[cfg(any())] absent: &mut u32,
    present: &mut u32,
    #[tx] _tx: &mut zklock::sqlx::SqliteConnection,
) -> Result<(), zklock::Error> {
    *present += 1;
    Ok(())
}

#[tokio::test]
async fn a_parameter_may_be_removed_by_cfg() -> anyhow::Result<()> {
    let pool = zklock::sqlx::SqlitePool::connect("sqlite::memory:").await?;
    let mut calls = 0;
    measured(&Locks::builder("memory:").pool(pool).await?, &mut calls).await?;
    assert_eq!(calls, 1);
    Ok(())
}

#[zk_lock(path = "/memory/{depth}", locks = locks, transactional)]
async fn nested(
    locks: &Locks,
    pools: &[zklock::sqlx::SqlitePool],
    depth: usize,
    #[tx(join)] _tx: &mut zklock::sqlx::SqliteConnection,
) -> Result<usize, zklock::Error> {
    let Some(next) = pools.get(depth + 1) else { return Ok(depth) };
    Box::pin(nested(locks, pools, depth + 1, next)).await
}

#[tokio::test]
async fn transactions_on_two_in_memory_databases_may_be_nested() -> anyhow::Result<()> {
    let open = || zklock::sqlx::SqlitePool::connect("sqlite::memory:");
    let pools = [open().await?, open().await?];
    assert_eq!(nested(&Locks::memory(), &pools, 0, &pools[0]).await?, 1);
    Ok(())
}
