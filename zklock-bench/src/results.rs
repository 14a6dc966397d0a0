use std::{collections::BTreeMap, fmt};

use crate::{contestant::Contestant, servers::Setup, stats::median};

/// All measurements by case, contestant and metric, with one value per round.
#[derive(Debug, Default)]
pub(crate) struct Results(BTreeMap<Case, BTreeMap<Contestant, BTreeMap<Metric, Vec<f64>>>>);

/// One measured scenario, which becomes one table in the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Case {
    pub(crate) topic: Topic,
    pub(crate) setup: Setup,
    /// The number of tasks, waiters or locks.
    pub(crate) size: usize,
}

/// The subject of a table. The variants are in the order of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    Serial,
    Cold,
    Paths,
    OnePath,
    Processes,
    Handover,
    Drain,
    Memory,
    /// Throughput by number of tasks, each on its own path.
    Tasks,
    /// The cost per waiter by queue length, with all waiters in one process.
    LocalQueue,
    /// The cost per waiter by queue length, with the waiters split between two processes.
    ForeignQueue,
    /// The cost of an acquire by the number of locks that are already held.
    Held,
    Macro,
    Transaction,
    /// Like `Transaction`, but with in-memory locks.
    TransactionInMemory,
}

/// A measured quantity, which becomes one column in a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Metric {
    CyclesPerSecond,
    /// The time from the call to the grant, in microseconds.
    AcquireP50,
    AcquireP99,
    /// Like `AcquireP50`, but with no other request in flight when the call starts.
    IdleP50,
    /// The time from a release in one process to the grant in another, in microseconds.
    HandoverP50,
    HandoverP99,
    /// The number of hand-overs that were measured.
    Handovers,
    /// The number of requests that the servers received per cycle.
    RequestsPerCycle,
    /// The requests per waiter from the first release until the queue is empty.
    RequestsPerWaiter,
    /// The requests per waiter from the first call until all waiters are in the queue.
    RequestsToQueue,
    /// The time per waiter to fill the queue, in microseconds. `DrainTime` is the time to empty it.
    QueueTime,
    DrainTime,
    /// The number of nodes that remain shortly after the run.
    LeftBehind,
    /// The growth of the resident set, in millions of bytes.
    MemoryGrowth,
    /// The time per call, in nanoseconds.
    CallTime,
    /// The median time per call, in microseconds.
    CallP50,
    CallP99,
}

/// The measurements from one run of one contestant.
pub(crate) type Sample = Vec<(Metric, f64)>;

impl Metric {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::CyclesPerSecond => "cycles/s",
            Self::AcquireP50 => "acquire p50, µs",
            Self::AcquireP99 => "acquire p99, µs",
            Self::IdleP50 => "idle acquire p50, µs",
            Self::HandoverP50 => "hand-over p50, µs",
            Self::HandoverP99 => "hand-over p99, µs",
            Self::Handovers => "hand-overs",
            Self::RequestsPerCycle => "requests/cycle",
            Self::RequestsPerWaiter => "requests/waiter to drain",
            Self::RequestsToQueue => "requests/waiter to queue",
            Self::QueueTime => "µs/waiter to queue",
            Self::DrainTime => "µs/waiter to drain",
            Self::LeftBehind => "nodes left behind",
            Self::MemoryGrowth => "RSS growth, MB",
            Self::CallTime => "ns/call",
            Self::CallP50 => "call p50, µs",
            Self::CallP99 => "call p99, µs",
        }
    }
}

impl Topic {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Serial => "One task on one path",
            Self::Cold => "One task, with a new path for each cycle",
            Self::Paths => "64 tasks in one session, each on its own path",
            Self::OnePath => "64 tasks in one session on one path",
            Self::Processes => "4 processes with 8 tasks each on one path",
            Self::Handover => "Hand-over between processes",
            Self::Drain => "Draining a queue shared by 4 processes",
            Self::Memory => "Memory of held locks",
            Self::Tasks => "Scaling with one path per task",
            Self::LocalQueue => "Waiters in one process",
            Self::ForeignQueue => "Waiters in two processes",
            Self::Held => "An acquire while other locks are held",
            Self::Macro => "Overhead of the attribute, with in-memory locks",
            Self::Transaction => "Transactions on PostgreSQL, with a ZooKeeper lock",
            Self::TransactionInMemory => "Transactions on PostgreSQL, with an in-memory lock",
        }
    }

    /// Returns the unit of a case's `size`, or `None` if the title already states the size.
    pub(crate) fn unit(self) -> Option<&'static str> {
        match self {
            Self::Handover | Self::Drain | Self::LocalQueue | Self::ForeignQueue => Some("waiters"),
            Self::Tasks => Some("tasks"),
            Self::Memory | Self::Held => Some("held locks"),
            _ => None,
        }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.topic.title())?;
        if let Some(unit) = self.topic.unit() {
            write!(f, ", {} {unit}", self.size)?;
        }
        write!(f, " ({})", self.setup)
    }
}

impl Results {
    pub(crate) fn add(&mut self, case: Case, contestant: Contestant, sample: &Sample) {
        let metrics = self.0.entry(case).or_default().entry(contestant).or_default();
        for &(metric, value) in sample {
            metrics.entry(metric).or_default().push(value);
        }
    }

    pub(crate) fn cases(&self) -> impl Iterator<Item = Case> {
        self.0.keys().copied()
    }

    /// Returns the cases of one topic on one setup, ordered by size.
    pub(crate) fn cases_of(&self, topic: Topic, setup: Setup) -> Vec<Case> {
        self.cases().filter(|case| case.topic == topic && case.setup == setup).collect()
    }

    pub(crate) fn contestants(&self, case: Case) -> impl Iterator<Item = Contestant> {
        self.0.get(&case).into_iter().flat_map(|contestants| contestants.keys().copied())
    }

    /// Returns the metrics that were measured for at least one contestant in `case`.
    pub(crate) fn metrics(&self, case: Case) -> Vec<Metric> {
        let contestants = self.0.get(&case).into_iter().flat_map(BTreeMap::values);
        let mut metrics: Vec<_> = contestants.flat_map(|metrics| metrics.keys().copied()).collect();
        metrics.sort_unstable();
        metrics.dedup();
        metrics
    }

    pub(crate) fn median(&self, case: Case, contestant: Contestant, metric: Metric) -> Option<f64> {
        median(self.values(case, contestant, metric))
    }

    /// Returns the maximum over all rounds, for a metric whose limit must hold in every round.
    pub(crate) fn most(&self, case: Case, contestant: Contestant, metric: Metric) -> Option<f64> {
        self.values(case, contestant, metric).iter().copied().reduce(f64::max)
    }

    /// Returns the median of the per-round ratios of `one` to `other`.
    pub(crate) fn ratio(
        &self,
        case: Case,
        one: Contestant,
        other: Contestant,
        metric: Metric,
    ) -> Option<f64> {
        self.within_rounds(&[(case, one, metric), (case, other, metric)], |values| values[0] / values[1])
    }

    /// Applies `form` to each round's values of the series in `of`, and returns the median of the
    /// results.
    pub(crate) fn within_rounds(
        &self,
        of: &[(Case, Contestant, Metric)],
        form: impl Fn(&[f64]) -> f64,
    ) -> Option<f64> {
        let values: Vec<_> =
            of.iter().map(|&(case, contestant, metric)| self.values(case, contestant, metric)).collect();
        let rounds = values.iter().map(|values| values.len()).min()?;
        let formed: Vec<_> = (0..rounds)
            .map(|round| form(&values.iter().map(|values| values[round]).collect::<Vec<_>>()))
            .collect();
        median(&formed)
    }

    fn values(&self, case: Case, contestant: Contestant, metric: Metric) -> &[f64] {
        let metrics = self.0.get(&case).and_then(|contestants| contestants.get(&contestant));
        metrics.and_then(|metrics| metrics.get(&metric)).map_or(&[], Vec::as_slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_formed_within_a_round() {
        let mut results = Results::default();
        let case = Case { topic: Topic::Serial, setup: Setup::MAIN, size: 1 };
        // The second round simulates a busy machine, which slows both contestants.
        for (raw, zklock) in [(100.0, 200.0), (10.0, 20.0), (100.0, 190.0)] {
            results.add(case, Contestant::Raw, &vec![(Metric::CyclesPerSecond, raw)]);
            results.add(case, Contestant::Zklock, &vec![(Metric::CyclesPerSecond, zklock)]);
        }
        let ratio = |one, other| results.ratio(case, one, other, Metric::CyclesPerSecond);
        assert_eq!(ratio(Contestant::Zklock, Contestant::Raw), Some(2.0));
        assert_eq!(ratio(Contestant::Zklock, Contestant::ClientLock), None);
        assert_eq!(results.median(case, Contestant::Raw, Metric::CyclesPerSecond), Some(100.0));
    }
}
