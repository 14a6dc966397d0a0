//! The `limits` workload, which checks on each store that a long queue and many held locks stay
//! cheap. All locks belong to one `Locks` with the default session timeout.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use zklock::Locks;

use crate::{
    bench::Bench,
    report::{markdown, number, verdict},
    stats::middle,
};

/// Serving ten times as many waiters may take at most this many times as long.
const MAX_GROWTH: f64 = 15.0;

/// The time within which the first page of the listing must arrive.
const MAX_PAGE_TIME: Duration = Duration::from_secs(1);

/// The number of locks on the first page. This is the default of `zklock ls`.
const PAGE: usize = 100;

/// The time limit for each of the two measurements on one store.
const TIME_LIMIT: Duration = Duration::from_mins(2);

const PAUSE: Duration = Duration::from_millis(50);

pub(super) async fn run(bench: &Bench<'_>) -> anyhow::Result<()> {
    let plan = bench.plan;
    let mut rows = vec![vec![
        "store".to_owned(),
        format!("{} waiters, ms", plan.waiters / 10),
        format!("{} waiters, ms", plan.waiters),
        format!("ratio, at most {MAX_GROWTH}"),
        format!("first page of {} locks, under {} ms", plan.locks, MAX_PAGE_TIME.as_millis()),
    ]];
    let mut failures = Vec::new();
    for &store in &plan.stores {
        let Some(started) = store.start(bench).await? else { continue };
        let locks = Locks::builder(&started.url).default_timeout(None).default_wait(None).connect().await?;
        let mut row = vec![store.name().to_owned()];
        // A failure on one store does not end the run, so that the other stores are still measured.
        let mut add = |result: Result<anyhow::Result<Vec<String>>, _>, columns| {
            row.extend(result.context("the time limit has passed").flatten().unwrap_or_else(|error| {
                failures.push(format!("{}: {error:#}", store.name()));
                vec!["**failed**".to_owned(); columns]
            }));
        };
        add(timeout(TIME_LIMIT, queues(&locks, plan.waiters, bench.round_count())).await, 3);
        add(timeout(TIME_LIMIT, listing(&locks, plan.locks, bench.time())).await, 1);
        eprintln!("limits | {}", row.join(" | "));
        rows.push(row);
        locks.close().await;
    }
    println!("{}", markdown(&rows));
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

/// Serves a queue of a tenth of `waiters` and a queue of `waiters` in each round. Returns the table
/// cells with the median times and the median ratio.
async fn queues(locks: &Locks, waiters: usize, rounds: usize) -> anyhow::Result<Vec<String>> {
    // Warm up, because a slow first run of the short queue would make the ratio look better.
    serve(locks, waiters / 10).await?;
    let mut times = Vec::new();
    for _ in 0..rounds {
        times.push((serve(locks, waiters / 10).await?, serve(locks, waiters).await?));
    }
    let growth = middle(times.iter().map(|(short, long)| long / short));
    Ok(vec![
        number(middle(times.iter().map(|(short, _)| *short))),
        number(middle(times.iter().map(|(_, long)| *long))),
        format!("{}: {}", number(growth), verdict(growth <= MAX_GROWTH)),
    ])
}

/// Queues `waiters` tasks behind a holder and then serves them all. Returns the milliseconds that
/// joining and draining the queue took together.
async fn serve(locks: &Locks, waiters: usize) -> anyhow::Result<f64> {
    const PATH: &str = "/crowded";
    let holder = locks.mutex(PATH).acquire().await?;
    let joining = Instant::now();
    let mut waiting = JoinSet::new();
    for _ in 0..waiters {
        let lock = locks.mutex(PATH);
        waiting.spawn(async move { lock.acquire().await.map(drop) });
    }
    // The runtime starts this task after the waiters, so its reply marks the end of the joining.
    tokio::spawn(locks.mutex("/other").acquire()).await??.release().await?;
    let joined = joining.elapsed();

    // Confirm that the store has the whole queue. This is not timed, because the query is slow.
    while locks.admin().show(PATH).await?.waiting < waiters {
        sleep(PAUSE).await;
    }

    let draining = Instant::now();
    drop(holder);
    while let Some(served) = waiting.join_next().await {
        served??;
    }
    // Dropped guards are released in the background. One awaited release includes that work.
    locks.mutex(PATH).acquire().await?.release().await?;
    Ok((joined + draining.elapsed()).as_secs_f64() * 1e3)
}

/// Holds `count` locks and lists the first page repeatedly for `time`. Returns the table cell with
/// the slowest listing, or fails if a lock was lost.
async fn listing(locks: &Locks, count: usize, time: Duration) -> anyhow::Result<Vec<String>> {
    let mut guards = Vec::new();
    while guards.len() < count {
        let ids = (guards.len()..count).take(1_000);
        let taking: JoinSet<_> = ids.map(|id| locks.mutex(format!("/orders/{id}")).acquire()).collect();
        for guard in taking.join_all().await {
            guards.push(guard.context("taking the locks")?);
        }
    }
    let (begun, mut slowest) = (Instant::now(), Duration::ZERO);
    while begun.elapsed() < time {
        let asked = Instant::now();
        let listed = locks.admin().list("/", None, PAGE).await.context("listing the locks")?.locks.len();
        slowest = slowest.max(asked.elapsed());
        ensure!(listed > 0, "the first page is empty");
        sleep(PAUSE).await;
    }
    guards.iter().try_for_each(zklock::Guard::check).context("a holder has lost its lock")?;
    Ok(vec![format!("{}: {}", number(slowest.as_secs_f64() * 1e3), verdict(slowest < MAX_PAGE_TIME))])
}
