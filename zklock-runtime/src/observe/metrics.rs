//! An observer that records to the `metrics` crate.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::UNIX_EPOCH,
};

use ::metrics::{Unit, counter, describe_counter, describe_gauge, describe_histogram, histogram};

use super::{CallInfo, Event, Observer, gauges::Gauges};

const CALLS: &str = "zklock_calls_total";
const WAIT: &str = "zklock_wait_seconds";
const HOLD: &str = "zklock_hold_seconds";
const WAITING: &str = "zklock_waiting";
const HELD: &str = "zklock_held";
const SESSIONS_LOST: &str = "zklock_sessions_lost_total";
const READY: &str = "zklock_ready";
const LEADER: &str = "zklock_leader";
const JOB_SUCCESS: &str = "zklock_job_last_success_timestamp_seconds";

/// An [`Observer`] that records to the `metrics` crate, version 0.25. It needs the cargo feature
/// `metrics`.
///
/// | metric | type | labels | meaning |
/// |---|---|---|---|
/// | `zklock_calls_total` | counter | `function`, `template`, `outcome` | Calls that asked for a lock and have ended. |
/// | `zklock_wait_seconds` | histogram | `function`, `template` | How long calls waited, including those that gave up. |
/// | `zklock_hold_seconds` | histogram | `function`, `template` | How long calls held their lock. |
/// | `zklock_waiting`, `zklock_held` | gauge | `function`, `template` | Calls that wait for a lock, or hold one. |
/// | `zklock_sessions_lost_total` | counter | | Sessions that ended unexpectedly, with all their locks. |
/// | `zklock_ready` | gauge | | 1 if at least one `Locks` is open, and all open ones are ready. |
/// | `zklock_leader` | gauge | `function` | The elections that this process leads. |
/// | `zklock_job_last_success_timestamp_seconds` | gauge | `function`, `template` | The start of a job's last successful run on any instance, or 0 until this process has seen one. |
///
/// `template` is the attribute's path as it was written, such as `/orders/{id}`, so the number of series does
/// not grow with your data. Without the attribute, `template` is empty, and `function` is the kind of lock
/// unless you set [`Lock::function`](crate::Lock::function). The calls of leaders have `function="lead"`. They
/// have no time limits, so exclude them from alerts on durations.
///
/// [The manual](../zklock/manual/operating/monitoring/index.html) lists the outcomes, and has alert rules.
/// Give each `Locks` its own observer or its own clone, so that `zklock_ready` can tell them apart.
///
/// A thread writes the gauges four times a second, so that an exporter does not drop them as idle.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
/// # use zklock_runtime as zklock;
/// use zklock::{Locks, MetricsObserver};
///
/// // Install your exporter's recorder before this line.
/// let locks = Locks::builder("memory:").observer(MetricsObserver::new()).await?;
/// # Ok::<_, zklock::Error>(()) }).unwrap();
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub struct MetricsObserver {
    gauges: Arc<Gauges>,
    /// Identifies the `Locks` that owns this observer, which its events do not name.
    id: u64,
}

impl MetricsObserver {
    /// Creates the observer, and describes its metrics to the installed recorder. Install the
    /// recorder first, or the metrics have no help texts.
    pub fn new() -> Self {
        describe_counter!(CALLS, "Locked calls that have ended, by outcome.");
        describe_histogram!(
            WAIT,
            Unit::Seconds,
            "How long calls waited for a lock, including those that gave up."
        );
        describe_histogram!(HOLD, Unit::Seconds, "How long calls held their lock.");
        describe_gauge!(WAITING, "Calls that are waiting for a lock.");
        describe_gauge!(HELD, "Calls that hold a lock.");
        describe_counter!(SESSIONS_LOST, "Sessions with the lock store that ended unexpectedly.");
        describe_gauge!(READY, "1 if this process can acquire locks, and 0 otherwise.");
        describe_gauge!(LEADER, "The number of elections that this process leads.");
        describe_gauge!(
            JOB_SUCCESS,
            "The start of the last successful run that this process has seen, or 0."
        );

        // Publish the counter with a value of zero now. Prometheus detects an increase only between
        // two samples, so it would otherwise miss the first lost session.
        counter!(SESSIONS_LOST).increment(0);
        Self::with_gauges(Gauges::shared(SESSIONS_LOST))
    }

    fn with_gauges(gauges: Arc<Gauges>) -> Self {
        // The counter is process-wide, like the gauges.
        static IDS: AtomicU64 = AtomicU64::new(0);
        Self { gauges, id: IDS.fetch_add(1, Ordering::Relaxed) }
    }
}

impl Clone for MetricsObserver {
    fn clone(&self) -> Self {
        Self::with_gauges(self.gauges.clone())
    }
}

impl Default for MetricsObserver {
    fn default() -> Self {
        Self::new()
    }
}

impl Observer for MetricsObserver {
    fn on_event(&self, event: &Event<'_>) {
        let add = |name, labels: &[_], amount: i32| {
            self.gauges.update(name, labels, |value| value + f64::from(amount));
        };

        match *event {
            Event::Requested { call } => add(WAITING, &labels(call), 1),
            Event::Granted { call, waited } => {
                let labels = labels(call);
                add(WAITING, &labels, -1);
                add(HELD, &labels, 1);
                histogram!(WAIT, &labels).record(waited);
            }
            Event::Finished { call, waited, held, outcome } => {
                let labels = labels(call);
                if let Some(held) = held {
                    add(HELD, &labels, -1);
                    histogram!(HOLD, &labels).record(held);
                } else {
                    add(WAITING, &labels, -1);
                    // A flood of immediate refusals would hide how long the admitted calls wait.
                    if outcome != "overloaded" {
                        histogram!(WAIT, &labels).record(waited);
                    }
                }

                let [function, template] = labels;
                counter!(CALLS, &[function, template, ("outcome", outcome)]).increment(1);
            }
            Event::SessionLost => counter!(SESSIONS_LOST).increment(1),
            Event::HealthChanged { health } => self.gauges.update_readiness(READY, self.id, health),
            Event::LeadershipChanged { function, is_leader, .. } => {
                add(LEADER, &[("function", function)], if is_leader { 1 } else { -1 });
            }
            Event::JobChecked { call, last_success } => {
                let started = last_success.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
                let seconds = started.map(|started| started.as_secs_f64());
                self.gauges.update(JOB_SUCCESS, &labels(call), |known| seconds.unwrap_or(known));
            }
        }
    }
}

fn labels(call: &CallInfo) -> [(&'static str, &'static str); 2] {
    [("function", call.function), ("template", call.template.unwrap_or_default())]
}
