//! The times and the outcome in the span of a call, and the fields of `#[instrument]`.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use opentelemetry::Value;
use tracing::{Span, field::Empty, instrument};
use zklock::{
    Event, Locks, Observer,
    sqlx::{self, PgConnection, PgPool, SqliteConnection, SqlitePool},
    zk_lock,
};
use zklock_fixtures::{Outcome, PATIENCE, alone, until, with_long_limits};
use zklock_testkit::Postgres;

use super::exporter::{Exported, has_event, values};

/// What the observer has heard about the end of a call. The times are in microseconds.
#[derive(Clone, Copy, Debug)]
struct End {
    wait: i64,
    held: Option<i64>,
    outcome: &'static str,
}

/// The end of the first call on each path.
#[derive(Clone, Default)]
struct Ends(Arc<Mutex<HashMap<String, End>>>);

impl Observer for Ends {
    fn on_event(&self, event: &Event<'_>) {
        if let Event::Finished { call, waited, held, outcome, .. } = *event {
            let micros = |time: Duration| i64::try_from(time.as_micros()).unwrap();
            let end = End { wait: micros(waited), held: held.map(micros), outcome };
            self.0.lock().unwrap().entry(call.path.to_string()).or_insert(end);
        }
    }
}

/// Checks that the span of `path` has each field once, with the value that the observer has got.
async fn expect_agreement(exported: &Exported, ends: &Ends, path: &str, outcome: &'static str) -> End {
    let span = exported.span(path).await;
    let end = ends.0.lock().unwrap()[path];

    assert_eq!(values(&span.attributes, "wait"), [Value::I64(end.wait)], "{path}");
    assert_eq!(values(&span.attributes, "held"), Vec::from_iter(end.held.map(Value::I64)), "{path}");
    assert_eq!(values(&span.attributes, "outcome"), [outcome.into()], "{path}");
    assert_eq!(end.outcome, outcome, "{path}");

    let duration = span.end_time.duration_since(span.start_time).unwrap().as_micros();
    assert!(i64::try_from(duration).unwrap() >= end.wait + end.held.unwrap_or(0), "{path} ends too early");
    end
}

#[zk_lock(path = "/{name}", locks = locks)]
async fn plain(locks: &Locks, name: &str) -> Outcome {
    Ok(())
}

#[zk_lock(path = "/{name}", wait = wait, locks = locks, transactional)]
async fn write(
    locks: &Locks,
    name: &str,
    wait: Duration,
    text: &'static str,
    #[tx] tx: &mut PgConnection,
) -> Outcome {
    sqlx::raw_sql(text).execute(tx).await?;
    Ok(())
}

#[zk_lock(
    path = "/{name}",
    once(name = "write_once", key = "{key}", skip(name)),
    locks = locks,
    transactional
)]
async fn write_once(locks: &Locks, name: &str, key: u32, #[tx] _tx: &mut PgConnection) -> Outcome {
    Ok(())
}

#[zk_lock(path = "/outer", locks = locks, transactional)]
async fn outer(locks: &Locks, #[tx] tx: &mut PgConnection) -> Outcome {
    inner(locks, tx).await
}

#[zk_lock(path = "/inner", locks = locks, transactional)]
async fn inner(locks: &Locks, #[tx(join)] _tx: &mut PgConnection) -> Outcome {
    Ok(())
}

#[tokio::test]
async fn the_span_agrees_with_the_observer_on_every_route() -> Outcome {
    if !alone() {
        return Ok(());
    }
    let exported = Exported::install("info");
    let ends = Ends::default();
    let url = Postgres::shared().await?.create_database("routes").await?;
    let pool = PgPool::connect(&url).await?;
    let builder = || Locks::database(pool.clone()).default_timeout(PATIENCE).observer(ends.clone());
    let locks = builder().await?;
    let queueing = builder().transaction_locks(false).await?;

    plain(&locks, "plain").await?;
    write(&locks, "committed", PATIENCE, "SELECT 1").await?;
    write(&locks, "failed", PATIENCE, "SELECT 1 / 0").await.unwrap_err();
    write(&queueing, "queued", PATIENCE, "SELECT 1").await?;
    // The first call has another path, so that the repeat's span can be told from its own.
    // It also has another `Locks`, because a name belongs to one function there.
    let first = queueing.all(["/first", "/repeat"]).once("write_once", "1");
    first.run(&pool, async |_: &mut PgConnection| Ok::<_, zklock::Error>(())).await?;
    write_once(&locks, "repeat", 1).await?;
    outer(&locks).await?;

    let mut tx = pool.begin().await?;
    locks.mutex("/until-commit").until_commit(&mut tx).await?;
    tx.commit().await?;

    let _holder = queueing.mutex("/busy").acquire().await?;
    locks.mutex("/busy").wait(Duration::from_secs(1)).acquire().await.unwrap_err();

    let overrun = locks.mutex("/overrun").acquire().await?;
    overrun.extend(Duration::ZERO)?;
    overrun.lost().await;
    overrun.release().await.unwrap_err();

    for (path, outcome) in [
        ("/plain", "released"),
        ("/committed", "committed"),
        ("/failed", "rolled back"),
        ("/queued", "committed"),
        ("/repeat", "repeated"),
        ("/outer", "committed"),
        ("/inner", "joined"),
        ("/until-commit", "joined"),
        ("/overrun", "overrun"),
    ] {
        expect_agreement(&exported, &ends, path, outcome).await;
    }

    // A slow server can turn `busy` into `unavailable`.
    let refusal = ends.0.lock().unwrap()["/busy"].outcome;
    assert_eq!(expect_agreement(&exported, &ends, "/busy", refusal).await.held, None);
    Ok(())
}

#[tokio::test]
async fn the_time_behind_an_open_transaction_counts_as_waiting() -> Outcome {
    if !alone() {
        return Ok(());
    }
    let ends = Ends::default();
    let url = Postgres::shared().await?.create_database("blocked").await?;
    let pool = PgPool::connect(&url).await?;
    let locks = with_long_limits("memory:").pool(pool.clone()).observer(ends.clone()).await?;

    // The blocker stands for a transaction that has outlasted its locks.
    locks.all(["/admitted", "/refused"]).transaction(async |_: &mut PgConnection| Outcome::Ok(())).await?;
    let mut blocker = pool.begin().await?;
    sqlx::raw_sql("UPDATE zklock_fence SET token = token WHERE path LIKE '/%'")
        .execute(&mut *blocker)
        .await?;
    ends.0.lock().unwrap().clear();
    let exported = Exported::install("info");

    write(&locks, "refused", Duration::ZERO, "SELECT 1").await.unwrap_err();
    let end = expect_agreement(&exported, &ends, "/refused", "busy").await;
    assert!(end.held < Some(end.wait), "{end:?}");

    let commit = async {
        let waiters =
            "SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
        let is_waiting =
            async || sqlx::raw_sql(waiters).fetch_all(&pool).await.is_ok_and(|rows| !rows.is_empty());
        until("the call to wait at its fence row", is_waiting).await?;
        Ok(blocker.commit().await?)
    };
    tokio::try_join!(write(&locks, "admitted", PATIENCE, "SELECT 1"), commit)?;
    expect_agreement(&exported, &ends, "/admitted", "committed").await;
    Ok(())
}

#[zk_lock(path = "/report", once_per = "366d", timeout = "1m", locks = locks)]
async fn failing_job(locks: &Locks) -> Outcome {
    Err("the printer is on fire".into())
}

#[tokio::test]
async fn the_span_of_a_failed_job_says_so() -> Outcome {
    if !alone() {
        return Ok(());
    }
    let exported = Exported::install("info");
    let ends = Ends::default();
    failing_job(&Locks::builder("memory:").observer(ends.clone()).await?).await.unwrap_err();

    assert_eq!(values(&exported.span("/report").await.attributes, "outcome"), ["job failed".into()]);
    assert_eq!(ends.0.lock().unwrap()["/report"].outcome, "released");
    Ok(())
}

/// Succeeds, but makes the database refuse the COMMIT.
async fn insert_orphan(tx: &mut SqliteConnection) -> Outcome<i64> {
    Span::current().record("payment", 7);
    sqlx::raw_sql("INSERT INTO payments VALUES (404)").execute(tx).await?;
    Ok(7)
}

#[instrument(skip_all, fields(payment = Empty), err)]
#[zk_lock(path = "/above", locks = locks, transactional)]
async fn above(locks: &Locks, #[tx] tx: &mut SqliteConnection) -> Outcome<i64> {
    insert_orphan(tx).await
}

#[zk_lock(path = "/below", locks = locks, transactional)]
#[instrument(skip_all, fields(payment = Empty), err)]
async fn below(locks: &Locks, #[tx] tx: &mut SqliteConnection) -> Outcome<i64> {
    insert_orphan(tx).await
}

#[instrument(skip_all, fields(payment = Empty), err)]
async fn wrapper(locks: &Locks) -> Outcome<i64> {
    wrapped(locks, &Span::current()).await
}

#[zk_lock(path = "/wrapped", locks = locks, transactional)]
async fn wrapped(locks: &Locks, span: &Span, #[tx] tx: &mut SqliteConnection) -> Outcome<i64> {
    span.record("payment", 7);
    insert_orphan(tx).await
}

#[tokio::test]
async fn each_order_of_instrument_loses_what_the_manual_says() -> Outcome {
    if !alone() {
        return Ok(());
    }
    let exported = Exported::install("info");
    let pool = SqlitePool::connect("sqlite::memory:").await?;
    let tables = "CREATE TABLE orders (id integer PRIMARY KEY); \
        CREATE TABLE payments (id REFERENCES orders DEFERRABLE INITIALLY DEFERRED)";
    sqlx::raw_sql(tables).execute(&pool).await?;
    let locks = with_long_limits("memory:").pool(pool).await?;

    above(&locks).await.unwrap_err();
    below(&locks).await.unwrap_err();
    wrapper(&locks).await.unwrap_err();

    for (name, has_field, has_error) in
        [("above", true, false), ("below", false, true), ("wrapper", true, true)]
    {
        let span = exported.span(name).await;
        assert_eq!(values(&span.attributes, "payment").len(), usize::from(has_field), "{name}");
        assert_eq!(has_event(&span, &["FOREIGN KEY"]), has_error, "{name}");
    }
    Ok(())
}
