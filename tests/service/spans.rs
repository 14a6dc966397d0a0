//! Tests of the `tracing` spans of calls, and of the `outcome` field in them.
//!
//! Each test runs in its own process. `tracing` remembers for the whole process whether a span is
//! wanted, so a call in a test without a subscriber could turn the span off.

use std::{
    fmt::Debug,
    sync::{Arc, Mutex},
    time::Duration,
};

use tracing::{
    Subscriber,
    field::{Field, Visit},
    instrument,
    span::{Attributes, Id, Record},
};
use tracing_subscriber::{Layer, layer::Context, prelude::*};
use zklock::{
    Error, Locks,
    sqlx::{self, SqliteConnection, SqlitePool, raw_sql, sqlite::SqlitePoolOptions},
    zk_lock,
};
use zklock_fixtures::{Outcome, alone};

/// Collects the recorded values of the `outcome` field, in order.
#[derive(Clone, Default)]
struct Outcomes(Arc<Mutex<Vec<String>>>);

impl<S: Subscriber> Layer<S> for Outcomes {
    fn on_record(&self, _: &Id, values: &Record<'_>, _: Context<'_, S>) {
        values.record(&mut self.clone());
    }
}

impl Visit for Outcomes {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "outcome" {
            self.0.lock().expect("nobody panics with it").push(value.to_owned());
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn Debug) {}
}

#[zk_lock(path = "/plain", timeout = limit, locks = locks)]
async fn plain(locks: &Locks, limit: Duration, lasts: Duration) -> Result<(), Error> {
    tokio::time::sleep(lasts).await;
    Ok(())
}

/// Runs the statement `text`, then succeeds or fails.
#[zk_lock(path = "/orders", locks = locks, transactional)]
async fn order(
    locks: &Locks,
    text: &'static str,
    succeeds: bool,
    #[tx] tx: &mut SqliteConnection,
) -> Outcome {
    raw_sql(text).execute(tx).await?;
    if succeeds { Ok(()) } else { Err("the body's own error".into()) }
}

#[zk_lock(path = "/outer", locks = locks, transactional)]
async fn outer(locks: &Locks, #[tx] tx: &mut SqliteConnection) -> Outcome {
    join(locks, tx).await
}

#[zk_lock(path = "/inner", locks = locks, transactional)]
async fn join(locks: &Locks, #[tx(join)] tx: &mut SqliteConnection) -> Outcome {
    raw_sql("SELECT 1").execute(tx).await?;
    Ok(())
}

async fn pool() -> sqlx::Result<SqlitePool> {
    SqlitePoolOptions::new().max_connections(1).connect("sqlite::memory:").await
}

#[tokio::test]
async fn each_call_records_its_outcome_in_its_span() -> Outcome {
    if !alone() {
        return Ok(());
    }
    let seen = Outcomes::default();
    let _subscriber = tracing_subscriber::registry().with(seen.clone()).set_default();
    let locks = Locks::builder("memory:").pool(pool().await?).connect().await?;
    let are = |expected: &[&str]| {
        let outcomes = std::mem::take(&mut *seen.0.lock().unwrap());
        assert_eq!(outcomes, expected);
    };

    plain(&locks, Duration::from_mins(1), Duration::ZERO).await?;
    are(&["released"]);
    let guard = locks.mutex("/plain").acquire().await?;
    assert!(locks.mutex("/plain").wait(Duration::ZERO).acquire().await.is_err());
    are(&["busy"]);
    guard.release().await?;
    are(&["released"]);
    assert!(plain(&locks, Duration::from_millis(100), Duration::from_mins(1)).await.is_err());
    are(&["overrun"]);

    order(&locks, "SELECT 1", true).await?;
    are(&["committed"]);
    assert!(order(&locks, "SELECT 1", false).await.is_err());
    are(&["rolled back"]);
    // The body ends the transaction itself, so zklock cannot know what it wrote afterwards.
    assert!(order(&locks, "ROLLBACK", false).await.is_err());
    are(&["unknown"]);
    outer(&locks).await?;
    are(&["joined", "committed"]);
    Ok(())
}

/// Collects the names of the spans in the order in which they are created.
#[derive(Clone, Default)]
struct Spans(Arc<Mutex<Vec<&'static str>>>);

impl<S: Subscriber> Layer<S> for Spans {
    fn on_new_span(&self, span: &Attributes<'_>, _: &Id, _: Context<'_, S>) {
        self.0.lock().expect("nobody panics with it").push(span.metadata().name());
    }
}

#[instrument(skip_all)]
#[zk_lock(path = "/a", locks = locks)]
async fn instrumented_above(locks: &Locks) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/a", locks = locks)]
#[instrument(skip_all)]
async fn instrumented_below(locks: &Locks) -> Result<(), Error> {
    Ok(())
}

/// The `zk_lock` span starts when the lock is requested. A span that starts earlier therefore
/// includes the wait.
#[tokio::test]
async fn a_span_below_the_annotation_contains_the_wait() -> Outcome {
    if !alone() {
        return Ok(());
    }
    let seen = Spans::default();
    let _subscriber = tracing_subscriber::registry().with(seen.clone()).set_default();
    let locks = Locks::memory();
    instrumented_below(&locks).await?;
    instrumented_above(&locks).await?;
    let seen = seen.0.lock().expect("nobody panics with it");
    assert_eq!(*seen, ["instrumented_below", "zk_lock", "zk_lock", "instrumented_above"]);
    Ok(())
}
