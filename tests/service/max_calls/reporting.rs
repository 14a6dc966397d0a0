//! An overload shows in the response, the metrics and the log, without flooding the log.

use std::time::Duration;

use axum::response::IntoResponse;
use metrics_exporter_prometheus::PrometheusBuilder;
use zklock::{MetricsObserver, TestClock};
use zklock_fixtures::{alone, log};

use super::{assert_refused, limited};

#[tokio::test]
async fn each_refusal_is_counted_and_one_a_minute_is_logged() {
    if !alone() {
        return;
    }
    log::start();
    let metrics = PrometheusBuilder::new().install_recorder().unwrap();
    let clock = TestClock::new();
    let locks = limited("memory:", 1).test_clock(&clock).observer(MetricsObserver::new()).await.unwrap();
    let _guard = locks.mutex("/a").timeout(None).acquire().await.unwrap();

    for _ in 0..100 {
        let error = locks.mutex("/b").function("flood").acquire().await.unwrap_err();
        assert!(zklock::is_retryable(&error) && !error.may_have_committed());
        let response = error.into_response();
        assert_eq!(response.status(), 503);
        assert!(response.headers().contains_key("retry-after"));
    }
    let text = metrics.render();
    assert!(text.contains("outcome=\"overloaded\"} 100"), "{text}");
    assert!(!text.contains("zklock_wait_seconds_count{function=\"flood\""), "{text}");
    assert_eq!(log::count(&["max_calls"]), 1);

    clock.advance(Duration::from_mins(1));
    assert_refused(locks.mutex("/b").acquire().await);
    assert_eq!(log::count(&["max_calls"]), 2);
}
