//! Runs the variants of a payment in rounds, and checks after each run that no update was lost.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use tokio::task::JoinSet;

use super::{ACCOUNTS, Load, TASKS};
use crate::{bench::Bench, processors::used_by};

/// One implementation of a payment.
#[derive(Clone)]
pub(super) struct Variant {
    pub(super) name: &'static str,
    call: Arc<Call>,
}

type Call = dyn Fn(Payment) -> Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send>> + Send + Sync;

#[derive(Clone, Copy)]
pub(super) struct Payment {
    /// The number in the lock path. On a known path, this is the account.
    pub(super) key: i64,
    pub(super) account: i64,
    /// Whether the payment waits for 20 ms between its read and its write.
    pub(super) is_slow: bool,
}

/// The runs of one variant under one load.
pub(super) struct Series {
    pub(super) load: Load,
    pub(super) variant: &'static str,
    /// The calls per second in each round.
    pub(super) rates: Vec<f64>,
    /// The CPU time per call in each round, in microseconds, summed over the benchmark and the
    /// servers.
    pub(super) processor: Vec<f64>,
}

/// The calls of one variant on other keys while one key is crowded.
pub(super) struct Neighbours {
    pub(super) variant: &'static str,
    /// The duration of each call in all rounds, in microseconds.
    pub(super) micros: Vec<u64>,
    /// The total duration of the rounds.
    pub(super) time: Duration,
}

/// How a task chooses its next payment.
#[derive(Clone, Copy)]
enum Keys {
    New,
    Known,
    One,
    OneSlow,
    /// The known paths except the one that `One` and `OneSlow` use.
    Others,
}

impl Variant {
    /// Creates a variant. Each payment passes a clone of `with` to `call`.
    pub(super) fn new<T, F>(name: &'static str, with: &T, call: fn(T, Payment) -> F) -> Self
    where
        T: Clone + Send + Sync + 'static,
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let with = with.clone();
        Self { name, call: Arc::new(move |payment| Box::pin(call(with.clone(), payment))) }
    }

    /// Makes one payment to each account, after which the paths of all accounts are known.
    pub(super) async fn visit_all(&self) -> anyhow::Result<()> {
        let accounts: Vec<_> = (0..ACCOUNTS).collect();
        for chunk in accounts.chunks(TASKS as usize) {
            let pay = |&account| (self.call)(Payment { key: account, account, is_slow: false });
            let paying: JoinSet<_> = chunk.iter().map(pay).collect();
            paying.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
        }
        Ok(())
    }

    /// Makes payments in `tasks` tasks for `time`, and returns the duration of each in microseconds.
    async fn run(&self, tasks: u32, keys: Keys, time: Duration) -> anyhow::Result<Vec<u64>> {
        let begun = Instant::now();
        let mut running = JoinSet::new();
        for task in 0..tasks {
            let call = self.call.clone();
            running.spawn(async move {
                let (mut micros, mut random) = (Vec::new(), u64::from(task));
                while micros.is_empty() || begun.elapsed() < time {
                    // Knuth's linear congruential generator, so that all variants use the same
                    // sequence of accounts.
                    random = random
                        .wrapping_mul(6_364_136_223_846_793_005)
                        .wrapping_add(1_442_695_040_888_963_407);
                    let called = Instant::now();
                    call(keys.choose(i64::try_from(random >> 33)?, task.into(), tasks.into())).await?;
                    micros.push(u64::try_from(called.elapsed().as_micros())?);
                }
                anyhow::Ok(micros)
            });
        }
        Ok(running.join_all().await.into_iter().collect::<anyhow::Result<Vec<_>>>()?.concat())
    }
}

impl Keys {
    fn choose(self, random: i64, task: i64, tasks: i64) -> Payment {
        static NEXT_NEW: AtomicI64 = AtomicI64::new(ACCOUNTS);
        let account = match self {
            // A new path does not keep other tasks away from the account, so each task has
            // accounts of its own.
            Self::New => random % (ACCOUNTS / tasks) * tasks + task,
            Self::Known => random % ACCOUNTS,
            Self::One | Self::OneSlow => 0,
            Self::Others => 1 + random % (ACCOUNTS - 1),
        };
        let key = if matches!(self, Self::New) { NEXT_NEW.fetch_add(1, Ordering::Relaxed) } else { account };
        Payment { key, account, is_slow: matches!(self, Self::OneSlow) }
    }
}

/// Runs each variant once under its load in each round. `balance` returns the sum of all accounts.
pub(super) async fn compare(
    bench: &Bench<'_>,
    loads: &[(Load, &[Variant])],
    balance: impl AsyncFn() -> anyhow::Result<i64>,
) -> anyhow::Result<Vec<Series>> {
    let (rounds, time) = bench.plan.payment_rounds;
    let new = |load, variant| Series { load, variant, rates: Vec::new(), processor: Vec::new() };
    let mut all: Vec<Vec<_>> = loads
        .iter()
        .map(|(load, variants)| variants.iter().map(|variant| new(*load, variant.name)).collect())
        .collect();
    for round in 0..=rounds {
        eprintln!("payments | round {round} of {rounds}");
        for (&(load, variants), series) in loads.iter().zip(&mut all) {
            let (tasks, keys) = match load {
                Load::SerialNew => (1, Keys::New),
                Load::SerialKnown => (1, Keys::Known),
                Load::ParallelNew => (TASKS, Keys::New),
                Load::ParallelKnown => (TASKS, Keys::Known),
                Load::OnePath | Load::OnePathDelayed => (TASKS, Keys::One),
            };
            for index in (0..variants.len()).map(|offset| (offset + round) % variants.len()) {
                let variant = &variants[index];
                let what = || format!("{}, {}", variant.name, load.name());
                let (before, used) = (balance().await?, used_by(std::process::id()));
                let calls = variant.run(tasks, keys, time).await.with_context(what)?.len();
                let used = used_by(std::process::id()).saturating_sub(used);
                check(calls, balance().await? - before).with_context(what)?;
                // Discard round 0, which opens connections and prepares statements.
                if round > 0 {
                    // The last call of each task ends after the deadline, so it counts towards
                    // neither the calls nor the time. On SQLite, such calls keep sleeping in the
                    // busy handler although the write lock is free.
                    let in_time = calls as f64 - f64::from(tasks);
                    series[index].rates.push(in_time / time.as_secs_f64());
                    series[index].processor.push(used.as_secs_f64() * 1e6 / calls as f64);
                }
            }
        }
    }
    Ok(all.into_iter().flatten().collect())
}

/// Measures the calls of 4 tasks on other keys while 40 tasks crowd one slow key.
pub(super) async fn neighbours(
    bench: &Bench<'_>,
    variants: &[&Variant],
    balance: impl AsyncFn() -> anyhow::Result<i64>,
) -> anyhow::Result<Vec<Neighbours>> {
    let (rounds, time) = neighbour_rounds(bench);
    let new = |variant| Neighbours { variant, micros: Vec::new(), time: Duration::ZERO };
    let mut all: Vec<_> = variants.iter().map(|variant| new(variant.name)).collect();
    for _ in 0..rounds {
        for (variant, neighbours) in variants.iter().zip(&mut all) {
            let before = balance().await?;
            let (crowd, others) =
                tokio::try_join!(variant.run(40, Keys::OneSlow, time), variant.run(4, Keys::Others, time))?;
            check(crowd.len() + others.len(), balance().await? - before).context(variant.name)?;
            neighbours.micros.extend(others);
            neighbours.time += time;
        }
    }
    Ok(all)
}

/// Returns the number and the duration of the rounds of `neighbours`. They are fewer and longer than
/// the other rounds, because one call can take half a second.
pub(super) fn neighbour_rounds(bench: &Bench<'_>) -> (usize, Duration) {
    let (rounds, time) = bench.plan.payment_rounds;
    (rounds.min(3), time * 8)
}

fn check(calls: usize, growth: i64) -> anyhow::Result<()> {
    ensure!(i64::try_from(calls)? == growth, "{calls} payments were made, but the accounts grew by {growth}");
    Ok(())
}
