//! Serves `/metrics` for Prometheus, `/ready` for a load balancer, and the queue of an order's lock.

use std::time::Duration;

use axum::{
    Json, Router,
    extract::{Path, State},
    http::{StatusCode, header::CONTENT_TYPE},
    routing::get,
};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use serde_json::{Value, json};
use zklock::Locks;

use crate::failure::Failure;

/// The upper bounds of the histogram buckets, in seconds. Without buckets the exporter would
/// produce summaries, which cannot be added up across instances.
const BUCKETS: [f64; 9] = [0.001, 0.005, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0, 30.0];

/// Installs the recorder to which `zklock::MetricsObserver` writes. Call this before the observer
/// is created.
pub(crate) fn install_recorder() -> Result<PrometheusHandle, String> {
    let metrics = PrometheusBuilder::new()
        .set_buckets(&BUCKETS)
        .and_then(PrometheusBuilder::install_recorder)
        .map_err(|error| format!("cannot record metrics: {error}"))?;
    // The recorder keeps every sample until a scrape or an upkeep sorts it into its bucket. This
    // task ends with the process.
    let upkeep = metrics.clone();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(5)).await;
            upkeep.run_upkeep();
        }
    });
    Ok(metrics)
}

pub(crate) fn routes(metrics: PrometheusHandle, locks: Locks) -> Router {
    let metrics = async move || ([(CONTENT_TYPE, "text/plain; version=0.0.4")], metrics.render());
    let ready = async |State(locks): State<Locks>| {
        let health = locks.health();
        let status = if health.is_ready() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        (status, health.to_string())
    };
    Router::new()
        .route("/metrics", get(metrics))
        .route("/ready", get(ready))
        .route("/orders/{id}/queue", get(queue))
        .with_state(locks)
}

/// Lists the processes that hold the lock of an order, and those that wait for it.
async fn queue(State(locks): State<Locks>, Path(id): Path<i64>) -> Result<Json<Value>, Failure> {
    let entries = locks.inspect(format!("/orders/{id}")).await?;
    let processes = |is_holder| -> Vec<_> {
        entries.iter().filter(|entry| entry.is_holder == is_holder).map(|entry| &entry.identity).collect()
    };
    Ok(Json(json!({ "holders": processes(true), "waiters": processes(false) })))
}
