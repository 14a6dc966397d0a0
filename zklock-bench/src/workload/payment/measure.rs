use std::{
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::task::JoinSet;

use super::{ACCOUNTS, LOADS};
use crate::{bench::Bench, processors::used_by};

/// Each round is split into this many turns, so that a brief slowdown of the machine affects all
/// variants alike.
pub(super) const TURNS: u32 = 3;

/// One implementation of a payment, with its measurements.
pub(super) struct Variant {
    pub(super) name: &'static str,
    pub(super) goal: Goal,
    call: Arc<Call>,
    /// For each load, the samples of all turns.
    pub(super) samples: [Vec<Sample>; 3],
}

type Call = dyn Fn(i64) -> Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send>> + Send + Sync;

#[derive(Clone, Copy)]
pub(super) enum Goal {
    None,
    /// For each load, the minimum throughput as a fraction of the first variant's.
    Throughput([f64; 3]),
    /// The maximum time per call as a multiple of the previous variant's.
    Cost(f64),
}

pub(super) struct Sample {
    calls: i64,
    pub(super) per_second: f64,
    /// The CPU time per call in microseconds, summed over the benchmark and the servers.
    pub(super) processor: f64,
}

impl Variant {
    /// Creates a variant. Each payment passes a clone of `with` and an account id to `call`.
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

/// Runs the variants of one database in turns under each load. Returns the number of payments made.
pub(super) async fn compare(bench: &Bench<'_>, variants: &mut [Variant]) -> anyhow::Result<i64> {
    let time = bench.time() / TURNS;
    let mut paid = 0;
    for variant in &*variants {
        for account in 0..ACCOUNTS {
            (variant.call)(account).await?;
        }
        paid += ACCOUNTS;
    }
    for (load, (tasks, accounts, name)) in LOADS.into_iter().enumerate() {
        eprintln!("payments | {name}");
        for turn in 0..=bench.round_count() * TURNS as usize {
            for offset in 0..variants.len() {
                let variant = &mut variants[(offset + turn) % variants.len()];
                let sample = sample(variant, tasks, accounts, time).await?;
                paid += sample.calls;
                // Discard the first turn, which opens connections and prepares statements.
                if turn > 0 {
                    variant.samples[load].push(sample);
                }
            }
        }
    }
    Ok(paid)
}

async fn sample(variant: &Variant, tasks: u32, accounts: i64, time: Duration) -> anyhow::Result<Sample> {
    let used = used_by(std::process::id());
    let begun = Instant::now();
    let mut running = JoinSet::new();
    for task in 0..tasks {
        let call = variant.call.clone();
        running.spawn(async move {
            let (mut calls, mut random) = (0_i64, u64::from(task));
            while begun.elapsed() < time {
                // Knuth's linear congruential generator, so that all variants use the same sequence
                // of accounts.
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
    // The last call of each task ends after the deadline, so it counts towards neither the calls
    // nor the time. On SQLite, such calls keep sleeping in the busy handler although the write lock
    // is free.
    let per_second = (calls - i64::from(tasks)).max(1) as f64 / time.as_secs_f64();
    let used = used_by(std::process::id()).saturating_sub(used);
    Ok(Sample { calls, per_second, processor: used.as_secs_f64() * 1e6 / calls as f64 })
}
