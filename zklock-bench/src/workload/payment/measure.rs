use std::{
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::task::JoinSet;

use super::{ACCOUNTS, LOADS};
use crate::{bench::Bench, processors::used_by};

/// Each round is cut into so many turns, so that a slow second of the machine hits all ways alike.
pub(super) const TURNS: u32 = 3;

/// A way to pay, and what was measured of it.
pub(super) struct Way {
    pub(super) name: &'static str,
    pub(super) goal: Goal,
    call: Arc<Call>,
    /// For each load, turn by turn.
    pub(super) samples: [Vec<Sample>; 3],
}

type Call = dyn Fn(i64) -> Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send>> + Send + Sync;

#[derive(Clone, Copy)]
pub(super) enum Goal {
    None,
    /// At least this part of the throughput of the first way, for each load.
    Throughput([f64; 3]),
    /// At most this multiple of the time of the way before it.
    Cost(f64),
}

pub(super) struct Sample {
    calls: i64,
    pub(super) per_second: f64,
    /// Microseconds of processor time for each call, in the bench and the servers together.
    pub(super) processor: f64,
}

impl Way {
    /// `call` gets `with` and the number of an account.
    pub(super) fn new<T, F>(name: &'static str, goal: Goal, with: &T, call: fn(T, i64) -> F) -> Self
    where
        T: Clone + Send + Sync + 'static,
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let with = with.clone();
        let call: Arc<Call> = Arc::new(move |account| Box::pin(call(with.clone(), account)));
        Self { name, goal, call, samples: Default::default() }
    }
}

/// Has the ways of one database take turns under each load. Returns how many payments were made.
pub(super) async fn compare(bench: &Bench<'_>, ways: &mut [Way]) -> anyhow::Result<i64> {
    let time = bench.time() / TURNS;
    let mut paid = 0;
    for way in &*ways {
        for account in 0..ACCOUNTS {
            (way.call)(account).await?;
        }
        paid += ACCOUNTS;
    }
    for (load, (tasks, accounts, name)) in LOADS.into_iter().enumerate() {
        eprintln!("payments | {name}");
        for turn in 0..=bench.round_count() * TURNS as usize {
            for place in 0..ways.len() {
                let way = &mut ways[(place + turn) % ways.len()];
                let sample = sample(way, tasks, accounts, time).await?;
                paid += sample.calls;
                // The first turn opens connections and prepares statements.
                if turn > 0 {
                    way.samples[load].push(sample);
                }
            }
        }
    }
    Ok(paid)
}

async fn sample(way: &Way, tasks: u32, accounts: i64, time: Duration) -> anyhow::Result<Sample> {
    let used = used_by(std::process::id());
    let begun = Instant::now();
    let mut running = JoinSet::new();
    for task in 0..tasks {
        let call = way.call.clone();
        running.spawn(async move {
            let (mut calls, mut random) = (0_i64, u64::from(task));
            while begun.elapsed() < time {
                // Knuth's numbers. The same accounts for all ways.
                random =
                    random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                call(i64::try_from(random >> 33)? % accounts).await?;
                calls += 1;
            }
            anyhow::Ok(calls)
        });
    }
    let mut calls = 0;
    while let Some(done) = running.join_next().await {
        calls += done??;
    }
    // The last call of each task ends after the time. Those are not counted, nor waited for by the clock: on SQLite they sleep on
    // while the write lock is free.
    let per_second = (calls - i64::from(tasks)).max(1) as f64 / time.as_secs_f64();
    let used = used_by(std::process::id()).saturating_sub(used);
    Ok(Sample { calls, per_second, processor: used.as_secs_f64() * 1e6 / calls as f64 })
}
