//! Runs zklock and a baseline in alternating rounds.
//!
//! The contestants take turns at going first, and an extra first round is discarded. A ratio is formed within a
//! round, and the tables show medians, so a ratio can differ from the quotient of two cells. Each task begins its
//! next call when the last one has returned, and only calls that end within the run count towards the throughput.

use std::time::{Duration, Instant};

use anyhow::ensure;
use tokio::task::JoinSet;

/// How often and how long each contestant runs.
#[derive(Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) rounds: usize,
    pub(crate) time: Duration,
}

/// Selects the rows of a table by parts of their names. Without any part, it selects all rows.
pub(crate) struct Rows(pub(crate) Vec<String>);

impl Rows {
    pub(crate) fn includes(&self, name: &str) -> bool {
        self.0.is_empty() || self.0.iter().any(|part| name.contains(part))
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Contestant {
    /// The code that zklock is compared with.
    Baseline,
    Zklock,
}

/// The results of both contestants in one workload.
#[derive(Default)]
pub(crate) struct Comparison {
    pub(crate) baseline: Runs,
    pub(crate) zklock: Runs,
}

/// The runs of one contestant, one for each round.
#[derive(Default)]
pub(crate) struct Runs(Vec<Run>);

pub(crate) struct Run {
    /// The calls per second. Calls that ended after the run's time was up do not count.
    pub(crate) rate: f64,
    /// The duration of every call, in milliseconds.
    pub(crate) millis: Vec<f64>,
}

/// Runs both contestants in each of `rounds` rounds, and alternates which of them goes first. An
/// extra first round opens connections and prepares statements, and is discarded.
pub(crate) async fn compare(
    rounds: usize,
    mut run: impl AsyncFnMut(Contestant) -> anyhow::Result<Run>,
) -> anyhow::Result<Comparison> {
    let mut comparison = Comparison::default();
    let mut order = [Contestant::Baseline, Contestant::Zklock];
    for round in 0..=rounds {
        for contestant in order {
            let run = run(contestant).await?;
            match contestant {
                _ if round == 0 => {}
                Contestant::Baseline => comparison.baseline.0.push(run),
                Contestant::Zklock => comparison.zklock.0.push(run),
            }
        }
        order.reverse();
    }
    ensure!(comparison.baseline.rate() > 0.0, "the baseline completed no call in time; raise --millis");
    Ok(comparison)
}

/// Repeats `call` in `tasks` tasks until `time` is up, and waits for the last calls. `call` receives
/// the number of its task, and how many calls that task has made.
pub(crate) async fn repeat<F>(
    tasks: u32,
    time: Duration,
    call: impl Fn(u32, u32) -> F + Clone + Send + 'static,
) -> anyhow::Result<Run>
where
    F: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let end = Instant::now() + time;
    let mut running = JoinSet::new();
    for task in 0..tasks {
        let call = call.clone();
        running.spawn(async move {
            let mut millis = Vec::new();
            for count in 0.. {
                let start = Instant::now();
                call(task, count).await?;
                millis.push(start.elapsed().as_secs_f64() * 1000.0);
                if Instant::now() >= end {
                    break;
                }
            }
            anyhow::Ok(millis)
        });
    }
    join(running, time).await
}

/// Does the same as [`repeat`] with a synchronous `call`, which receives the number of its thread.
pub(crate) async fn repeat_on_threads(
    threads: u32,
    time: Duration,
    call: impl Fn(u32) -> anyhow::Result<()> + Clone + Send + 'static,
) -> anyhow::Result<Run> {
    let (end, mut running) = (Instant::now() + time, JoinSet::new());
    for thread in 0..threads {
        let call = call.clone();
        running.spawn_blocking(move || {
            let mut millis = Vec::new();
            while millis.is_empty() || Instant::now() < end {
                let start = Instant::now();
                call(thread)?;
                millis.push(start.elapsed().as_secs_f64() * 1000.0);
            }
            Ok(millis)
        });
    }
    join(running, time).await
}

async fn join(running: JoinSet<anyhow::Result<Vec<f64>>>, time: Duration) -> anyhow::Result<Run> {
    let tasks = running.len();
    let millis = running.join_all().await.into_iter().collect::<anyhow::Result<Vec<_>>>()?.concat();
    // Exactly one call of each task has ended late.
    Ok(Run { rate: (millis.len() - tasks) as f64 / time.as_secs_f64(), millis })
}

impl Comparison {
    /// Returns zklock's throughput relative to the baseline's. The ratio is formed within each round,
    /// because the speed of the machine drifts.
    pub(crate) fn ratio(&self) -> f64 {
        let rounds = self.zklock.0.iter().zip(&self.baseline.0);
        percentile(rounds.map(|(zklock, baseline)| zklock.rate / baseline.rate).collect(), 50)
    }
}

impl Runs {
    /// Returns the median of the calls per second.
    pub(crate) fn rate(&self) -> f64 {
        percentile(self.0.iter().map(|run| run.rate).collect(), 50)
    }

    /// Returns a percentile of the durations of all calls, in milliseconds.
    pub(crate) fn millis(&self, percent: usize) -> f64 {
        percentile(self.0.iter().flat_map(|run| run.millis.iter().copied()).collect(), percent)
    }
}

/// Returns a percentile by the nearest-rank method, or NaN if there are no values.
pub(crate) fn percentile(mut values: Vec<f64>, percent: usize) -> f64 {
    values.sort_by(f64::total_cmp);
    let rank = (values.len() * percent).div_ceil(100).max(1);
    values.get(rank - 1).copied().unwrap_or(f64::NAN)
}

#[cfg(test)]
#[allow(clippy::float_cmp, reason = "the expected values are exact")]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_one_of_the_values() {
        let hundred: Vec<f64> = (1..=100).rev().map(f64::from).collect();
        assert_eq!(percentile(hundred.clone(), 50), 50.0);
        assert_eq!(percentile(hundred, 99), 99.0);
        assert_eq!(percentile(vec![7.0], 99), 7.0);
        assert!(percentile(Vec::new(), 50).is_nan());
    }

    #[tokio::test]
    async fn ratios_are_formed_within_a_round_and_skip_the_warm_up() {
        let mut baseline = [1.0, 10.0, 20.0, 40.0].into_iter();
        let mut zklock = [1000.0, 5.0, 2.0, 30.0].into_iter();
        let comparison = compare(3, async |contestant| {
            let rates = if matches!(contestant, Contestant::Zklock) { &mut zklock } else { &mut baseline };
            Ok(Run { rate: rates.next().unwrap(), millis: Vec::new() })
        });
        let comparison = comparison.await.unwrap();
        assert_eq!((comparison.baseline.rate(), comparison.zklock.rate()), (20.0, 5.0));
        assert_eq!(comparison.ratio(), 0.5);
    }
}
