//! The `limits` workload, which checks on each store that many processes, a long queue and many
//! held locks stay cheap. The queue and the held locks belong to one `Locks`. Every `Locks` has the
//! default session timeout.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use redis::{Value, aio::MultiplexedConnection, cmd};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use zklock::{Guard, Locks};

use super::store::{Started, Store};
use crate::{
    bench::Bench,
    processors::used_by,
    report::{markdown, number, verdict},
    stats::middle,
};

/// Serving ten times as many waiters may take at most this many times as long.
const MAX_GROWTH: f64 = 15.0;

/// The time within which the first page of the listing must arrive.
const MAX_PAGE_TIME: Duration = Duration::from_secs(1);

/// The number of locks on the first page. This is the default of `zklock ls`.
const PAGE: usize = 100;

/// The two numbers of idle processes whose costs are compared.
const PROCESSES: [usize; 2] = [15, 100];

/// The larger number of idle processes may cost the server at most this many times as much.
const MAX_IDLE_GROWTH: f64 = 10.0;

/// How long the server's CPU time is measured. This is a whole number of heartbeat intervals.
const IDLE_TIME: Duration = Duration::from_secs(5);

/// The longest time in milliseconds for which one script may block Redis.
const MAX_SCRIPT_MILLIS: f64 = 50.0;

/// The folder with zklock's Redis scripts. They are read at run time, because a package cannot
/// include the files of another crate.
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../zklock-runtime/src/store/redis");

/// The cell of a measurement that does not apply to a store.
const NOT_MEASURED: &str = "-";

/// The time limit for each measurement on one store.
const TIME_LIMIT: Duration = Duration::from_mins(2);

const PAUSE: Duration = Duration::from_millis(50);

pub(super) async fn run(bench: &Bench<'_>) -> anyhow::Result<()> {
    let plan = bench.plan;
    let mut rows = vec![vec![
        "store".to_owned(),
        format!("{} idle processes, server CPU ms/s", PROCESSES[0]),
        format!("{} idle processes, server CPU ms/s", PROCESSES[1]),
        format!("ratio, at most {MAX_IDLE_GROWTH}"),
        format!("{} waiters, ms", plan.waiters / 10),
        format!("{} waiters, ms", plan.waiters),
        format!("ratio, at most {MAX_GROWTH}"),
        format!("first page of {} locks, under {} ms", plan.locks, MAX_PAGE_TIME.as_millis()),
        format!("slowest Redis script, at most {MAX_SCRIPT_MILLIS} ms"),
    ]];
    let mut failures = Vec::new();
    for &store in &plan.stores {
        let Some(started) = store.start(bench).await? else { continue };
        let mut row = vec![store.name().to_owned()];
        // A failure on one store does not end the run, so that the other stores are still measured.
        let mut add = |result: Result<anyhow::Result<Vec<String>>, _>, columns| {
            row.extend(result.context("the time limit has passed").flatten().unwrap_or_else(|error| {
                failures.push(format!("{}: {error:#}", store.name()));
                vec!["**failed**".to_owned(); columns]
            }));
        };
        // Measure the idle processes first, because a database cleans up after the other loads.
        add(timeout(TIME_LIMIT, idle(&started)).await, 3);
        let locks = connect(&started.url).await?;
        add(timeout(TIME_LIMIT, queues(&locks, plan.waiters, bench.round_count())).await, 3);
        let slow_log = if store == Store::Redis { Some(start_slow_log(&started.url).await?) } else { None };
        let mut guards = Vec::new();
        add(timeout(TIME_LIMIT, listing(&locks, &mut guards, plan.locks, bench.time())).await, 1);
        add(timeout(TIME_LIMIT, slowest_script(slow_log, &locks, guards)).await, 1);
        eprintln!("limits | {}", row.join(" | "));
        rows.push(row);
        locks.close().await;
    }
    println!("{}", markdown(&rows));
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

async fn connect(url: &str) -> anyhow::Result<Locks> {
    Ok(Locks::builder(url).default_timeout(None).default_wait(None).connect().await?)
}

/// Measures the server's CPU time while each number of `PROCESSES` only sends heartbeats. A process
/// is represented by a `Locks` that holds one lock. Returns the table cells with both costs and
/// their ratio. The costs include the server's own background work.
async fn idle(started: &Started) -> anyhow::Result<Vec<String>> {
    let Some(server) = started.process else { return Ok(vec![NOT_MEASURED.to_owned(); 3]) };
    let (mut processes, mut guards, mut costs) = (Vec::new(), Vec::new(), [0.0; 2]);
    for (count, cost) in PROCESSES.into_iter().zip(&mut costs) {
        for id in processes.len()..count {
            let locks = connect(&started.url).await?;
            guards.push(locks.mutex(format!("/idle/{id}")).acquire().await?);
            processes.push(locks);
        }
        // The first heartbeats of a connection cost more, because they prepare its statements.
        sleep(IDLE_TIME / 2).await;
        let (begun, before) = (Instant::now(), used_by(server));
        sleep(IDLE_TIME).await;
        *cost = used_by(server).saturating_sub(before).div_duration_f64(begun.elapsed()) * 1e3;
    }
    guards.iter().try_for_each(Guard::check).context("an idle process has lost its lock")?;
    drop(guards);
    for locks in processes {
        locks.close().await;
    }
    let [few, many] = costs;
    ensure!(few > 0.0, "this system does not report the server's CPU time");
    let growth = many / few;
    Ok(vec![number(few), number(many), format!("{}: {}", number(growth), verdict(growth <= MAX_IDLE_GROWTH))])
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

/// Fills `guards` with `count` locks and lists the first page repeatedly for `time`. Returns the
/// table cell with the slowest listing, or fails if a lock was lost.
async fn listing(
    locks: &Locks,
    guards: &mut Vec<Guard>,
    count: usize,
    time: Duration,
) -> anyhow::Result<Vec<String>> {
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
    guards.iter().try_for_each(Guard::check).context("a holder has lost its lock")?;
    Ok(vec![format!("{}: {}", number(slowest.as_secs_f64() * 1e3), verdict(slowest < MAX_PAGE_TIME))])
}

/// Makes Redis log every command that takes over a millisecond, and returns a connection to it.
async fn start_slow_log(url: &str) -> anyhow::Result<MultiplexedConnection> {
    let mut connection = redis::Client::open(url)?.get_multiplexed_async_connection().await?;
    let settings = ("SET", "slowlog-log-slower-than", 1000, "slowlog-max-len", 1_000_000);
    cmd("CONFIG").arg(settings).exec_async(&mut connection).await?;
    cmd("SLOWLOG").arg("RESET").exec_async(&mut connection).await?;
    Ok(connection)
}

/// Runs the sweep's query for the paths in use, and closes `locks` while `guards` are held. Returns
/// the table cell with the slowest command since `start_slow_log`, which also covers taking the
/// locks, the heartbeats and the listing. `slow_log` is `None` for a store other than Redis.
async fn slowest_script(
    slow_log: Option<MultiplexedConnection>,
    locks: &Locks,
    guards: Vec<Guard>,
) -> anyhow::Result<Vec<String>> {
    let Some(mut connection) = slow_log else { return Ok(vec![NOT_MEASURED.to_owned()]) };
    // A process sends this query only when it sweeps the fence rows, after five minutes.
    let read = |name| std::fs::read_to_string(format!("{SCRIPTS}/{name}")).context(name);
    let script = read("queue.lua")? + &read("admin.lua")?;
    let mut paths: Vec<String> = Vec::new();
    loop {
        let mut query = cmd("EVAL");
        query.arg((&script, 1, "zklock:line", "", "paths", paths.last().map_or("", String::as_str)));
        let page: Vec<String> = query.query_async(&mut connection).await?;
        if page.is_empty() {
            break;
        }
        paths.extend(page);
    }
    ensure!(paths.len() >= guards.len(), "the query found only {} paths", paths.len());
    locks.close().await;
    drop(guards);
    let entries: Vec<Value> = cmd("SLOWLOG").arg(("GET", -1)).query_async(&mut connection).await?;
    let mut slowest = 0_i64;
    for entry in &entries {
        let Some([_id, _time, Value::Int(micros), ..]) = entry.as_sequence() else {
            bail!("unexpected entry in the slow log: {entry:?}");
        };
        slowest = slowest.max(*micros);
    }
    let millis = slowest as f64 / 1e3;
    let figure = if entries.is_empty() { "under 1".to_owned() } else { number(millis) };
    Ok(vec![format!("{figure}: {}", verdict(millis <= MAX_SCRIPT_MILLIS))])
}
