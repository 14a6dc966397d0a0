//! Compares three locks on one Redis server: zklock, the `rslock` crate, and the usual `SET NX`
//! with a release script. Each uses one connection.

use std::time::{Duration, Instant};

use anyhow::ensure;
use redis::{Script, aio::MultiplexedConnection, cmd};
use tokio::task::JoinSet;
use zklock::Locks;
use zklock_testkit::Redis;

use crate::{
    report::{markdown, number, verdict},
    stats::middle,
};

const LEASE: Duration = Duration::from_secs(30);

/// The numbers of tasks, each with the fraction of `rslock`'s throughput that zklock aims for when
/// it releases as the attribute does.
const TARGETS: [(usize, f64); 2] = [(1, 0.75), (64, 1.0)];

#[derive(Clone)]
enum Locker {
    Rslock(rslock::LockManager),
    Bare(MultiplexedConnection, Script),
    Zklock { locks: Locks, awaits_release: bool },
}

pub(super) async fn run(rounds: usize, time: Duration) -> anyhow::Result<()> {
    let server = Redis::start(&[]).await?;
    server.backdate(&server.url())?;
    let locks = Locks::connect(&server.url()).await?;
    let connection = redis::Client::open(server.url())?.get_multiplexed_async_connection().await?;
    let delete = Script::new("return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1])");
    let lockers = [
        ("rslock", Locker::Rslock(rslock::LockManager::new(vec![server.url()]))),
        ("`SET NX`, and a script that deletes", Locker::Bare(connection, delete)),
        ("zklock, as the attribute releases", Locker::Zklock { locks: locks.clone(), awaits_release: false }),
        ("zklock, `release()` awaited", Locker::Zklock { locks, awaits_release: true }),
    ];
    let mut rows =
        vec![["cycles/s", "1 task", "of rslock", "64 tasks", "of rslock"].map(String::from).to_vec()];
    rows.extend(lockers.iter().map(|(name, _)| vec![(*name).to_owned()]));
    let mut targets = vec!["target, as the attribute releases".to_owned()];
    for (tasks, least) in TARGETS {
        let mut rates = vec![Vec::new(); lockers.len()];
        for round in 0..rounds {
            for turn in 0..lockers.len() {
                let who = (round + turn) % lockers.len();
                rates[who].push(cycles(&lockers[who].1, tasks, time).await?);
            }
        }
        let ratio = |own: &[f64]| middle(own.iter().zip(&rates[0]).map(|(own, rslock)| own / rslock));
        for (row, own) in rows[1..].iter_mut().zip(&rates) {
            row.extend([number(middle(own.iter().copied())), number(ratio(own))]);
        }
        targets.extend([String::new(), format!("{}: {}", number(least), verdict(ratio(&rates[2]) >= least))]);
    }
    rows.push(targets);
    println!("{}", markdown(&rows));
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
