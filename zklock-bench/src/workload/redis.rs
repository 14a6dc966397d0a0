//! Compares three locks on one Redis server: zklock, the `rslock` crate, and the usual `SET NX`
//! with a release script. Each uses one connection.

use std::time::{Duration, Instant};

use anyhow::ensure;
use redis::{Script, aio::MultiplexedConnection, cmd};
use tokio::{task::JoinSet, time::sleep};
use zklock::Locks;
use zklock_testkit::Redis;

use crate::{
    report::{markdown, number},
    stats::median,
};

const LEASE: Duration = Duration::from_secs(30);

/// How long a lock is held before a hand-over, so that the next holder is already waiting.
const HOLD: Duration = Duration::from_millis(1);

#[derive(Clone)]
enum Locker {
    Rslock(rslock::LockManager),
    Bare(MultiplexedConnection, Script),
    Zklock { locks: Locks, awaits_release: bool },
}

pub(super) async fn run(rounds: usize, time: Duration) -> anyhow::Result<()> {
    let server = Redis::start(&[]).await?;
    let (locks, other) = (Locks::connect(&server.url()).await?, Locks::connect(&server.url()).await?);
    let connection = redis::Client::open(server.url())?.get_multiplexed_async_connection().await?;
    let delete = Script::new("return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1])");
    let lockers = [
        ("rslock", Locker::Rslock(rslock::LockManager::new(vec![server.url()]))),
        ("`SET NX`, and a script that deletes", Locker::Bare(connection.clone(), delete)),
        ("zklock, as the attribute releases", Locker::Zklock { locks: locks.clone(), awaits_release: false }),
        ("zklock, `release()` awaited", Locker::Zklock { locks: locks.clone(), awaits_release: true }),
    ];
    let mut rows =
        vec![["cycles/s", "1 task", "of rslock", "64 tasks", "of rslock"].map(String::from).to_vec()];
    rows.extend(lockers.iter().map(|(name, _)| vec![(*name).to_owned()]));
    for tasks in [1, 64] {
        let mut rates = vec![Vec::new(); lockers.len()];
        for round in 0..rounds {
            for turn in 0..lockers.len() {
                let who = (round + turn) % lockers.len();
                rates[who].push(cycles(&lockers[who].1, tasks, time).await?);
            }
        }
        for (row, own) in rows[1..].iter_mut().zip(&rates) {
            let ratios: Vec<_> = own.iter().zip(&rates[0]).map(|(own, rslock)| own / rslock).collect();
            row.extend([number(middle(own)), number(middle(&ratios))]);
        }
    }
    println!("{}", markdown(&rows));
    let time = time * u32::try_from(rounds)?;
    let (handover, ping) = tokio::spawn(hand_over([locks, other], connection, time)).await??;
    println!(
        "hand-over {} µs, PING {} µs: {} times",
        number(handover),
        number(ping),
        number(handover / ping)
    );
    Ok(())
}

/// Runs `tasks` tasks, each on its own path, and returns the cycles per second.
async fn cycles(locker: &Locker, tasks: usize, time: Duration) -> anyhow::Result<f64> {
    let start = Instant::now();
    let mut running = JoinSet::new();
    for task in 0..tasks {
        let (mut locker, path) = (locker.clone(), format!("/orders/{task}"));
        running.spawn(async move {
            let mut count = 0;
            while start.elapsed() < time {
                count += 1;
                locker.cycle(&path, count).await?;
            }
            anyhow::Ok(count)
        });
    }
    let count = running.join_all().await.into_iter().sum::<anyhow::Result<u64>>()?;
    Ok(count as f64 / start.elapsed().as_secs_f64())
}

impl Locker {
    async fn cycle(&mut self, path: &str, value: u64) -> anyhow::Result<()> {
        match self {
            Self::Rslock(manager) => manager.lock(path, LEASE).await?.release().await,
            Self::Bare(connection, delete) => {
                let set = (path, value, "NX", "EX", LEASE.as_secs());
                ensure!(cmd("SET").arg(set).query_async::<bool>(connection).await?, "the lock was not free");
                delete.key(path).arg(value).invoke_async::<()>(connection).await?;
            }
            Self::Zklock { locks, awaits_release } => {
                let guard = locks.mutex(path).acquire().await?;
                if *awaits_release {
                    guard.release().await?;
                }
            }
        }
        Ok(())
    }
}

/// Returns two medians in microseconds: the time from a release in one session to the grant in
/// another, and the round trip of a PING after the same pause.
async fn hand_over(
    sessions: [Locks; 2],
    mut connection: MultiplexedConnection,
    time: Duration,
) -> anyhow::Result<(f64, f64)> {
    let (start, mut handovers, mut pings) = (Instant::now(), Vec::new(), Vec::new());
    let mut guard = sessions[1].mutex("/handover").acquire().await?;
    for next in sessions.iter().cycle().take_while(|_| start.elapsed() < time) {
        let acquire = next.mutex("/handover").acquire();
        let waiter = tokio::spawn(async { acquire.await.map(|guard| (guard, Instant::now())) });
        sleep(HOLD).await;
        let sent = Instant::now();
        cmd("PING").exec_async(&mut connection).await?;
        pings.push(sent.elapsed().as_secs_f64() * 1e6);
        sleep(HOLD).await;
        let released = Instant::now();
        drop(guard);
        let granted;
        (guard, granted) = waiter.await??;
        handovers.push(granted.duration_since(released).as_secs_f64() * 1e6);
    }
    Ok((middle(&handovers), middle(&pings)))
}

fn middle(values: &[f64]) -> f64 {
    median(values).unwrap_or(f64::NAN)
}
