use super::number;
use crate::{
    contestant::{
        CURATOR,
        Contestant::{
            self, Annotated, Bare, Plain, PlainTransaction, PlainTransactionUnderLock, Raw, Transactional,
            Zklock, ZklockUnfair,
        },
    },
    results::{Case, Metric, Results, Topic},
    servers::Setup,
    workload::{DRAINED, HANDOVER_WAITERS, KEPT, ONE_PATH_TASKS, PATHS_TASKS, PROCESSES_TASKS},
};

/// A performance goal and its measured result, on one server with fsync.
pub(crate) struct Target {
    pub(crate) what: &'static str,
    pub(crate) bounds: Vec<Bound>,
}

/// One limit of a target. A target is met only if all its limits are.
pub(crate) struct Bound {
    /// The unit of the limit, or the baseline that the limit is a multiple of.
    of: &'static str,
    limit: Limit,
    /// The measured value, or `None` if the workload did not run.
    measured: Option<f64>,
    /// The result of the bare baseline, where it shows how much zklock could improve.
    bare: Option<f64>,
}

#[derive(Clone, Copy)]
enum Limit {
    AtLeast(f64),
    AtMost(f64),
    Under(f64),
}

/// Returns all targets in the order of the report.
pub(crate) fn targets(results: &Results) -> Vec<Target> {
    throughputs(results).into_iter().chain(costs(results)).collect()
}

/// Returns the targets that compare zklock with another contestant running the same number of
/// tasks.
fn throughputs(results: &Results) -> Vec<Target> {
    let of_raw = |case, who, factor| {
        Bound::new("× raw", Limit::AtLeast(factor), results.ratio(case, who, Raw, Metric::CyclesPerSecond))
    };
    let of_curator = |case, factor| {
        let measured = of_better(results, case, Zklock, Metric::CyclesPerSecond, f64::max);
        Bound::new("× Curator", Limit::AtLeast(factor), measured)
    };
    let of_better_use =
        |case, factor| Bound { of: "× the faster use of Curator", ..of_curator(case, factor) };
    let bare = |case| results.ratio(case, Bare, Raw, Metric::CyclesPerSecond);
    let idle = |who| results.ratio(main(Topic::Serial, 1), who, Raw, Metric::IdleP50);
    let (serial, cold) = (main(Topic::Serial, 1), main(Topic::Cold, 1));
    let (paths, one_path) = (main(Topic::Paths, PATHS_TASKS), main(Topic::OnePath, ONE_PATH_TASKS));
    vec![
        Target {
            what: "idle acquire of a reused path, p50",
            bounds: vec![Bound::new("× a raw create", Limit::AtMost(1.1), idle(Zklock)).beside(idle(Bare))],
        },
        Target {
            what: "throughput, one task, reused path",
            bounds: vec![of_raw(serial, Zklock, 1.3), of_curator(serial, 1.8)],
        },
        Target {
            what: "throughput, one task, new paths",
            bounds: vec![
                of_raw(cold, Zklock, 1.2),
                Bound::new(
                    "nodes left behind",
                    Limit::AtMost(0.0),
                    results.most(cold, Zklock, Metric::LeftBehind),
                ),
            ],
        },
        Target {
            what: "throughput, 64 tasks on 64 paths",
            bounds: vec![of_raw(paths, Zklock, 3.0).beside(bare(paths)), of_curator(paths, 5.0)],
        },
        // FIFO order needs no bound here, because a violation aborts the benchmark.
        Target {
            what: "throughput, 64 tasks on one path, fair (FIFO checked)",
            bounds: vec![of_raw(one_path, Zklock, 3.0).beside(bare(one_path)), of_better_use(one_path, 25.0)],
        },
        Target {
            what: "throughput, 64 tasks on one path, unfair",
            bounds: vec![of_raw(one_path, ZklockUnfair, 8.0)],
        },
        Target {
            what: "throughput, 4 processes of 8 tasks on one path, fair",
            bounds: vec![of_better_use(main(Topic::Processes, PROCESSES_TASKS), 2.5)],
        },
    ]
}

fn costs(results: &Results) -> Vec<Target> {
    let at_most = |value, of, measured| vec![Bound::new(of, Limit::AtMost(value), measured)];
    let zklock = |case, metric| results.median(case, Zklock, metric);
    let [few, many] = HANDOVER_WAITERS.map(|waiters| main(Topic::Handover, waiters));
    let of_curators = |value, of, case, metric| {
        let [zklock, bare] = [Zklock, Bare].map(|who| of_better(results, case, who, metric, f64::min));
        Bound::new(of, Limit::AtMost(value), zklock).beside(bare)
    };
    vec![
        Target {
            what: "hand-over latency between processes",
            bounds: vec![
                of_curators(0.55, "× Curator's p50 (2 waiters)", few, Metric::HandoverP50),
                of_curators(0.25, "× its p99", few, Metric::HandoverP99),
                of_curators(0.55, "× its p50 (100 waiters)", many, Metric::HandoverP50),
                of_curators(0.25, "× its p99", many, Metric::HandoverP99),
            ],
        },
        Target {
            what: "server requests per cycle, 64 tasks on 64 paths",
            bounds: at_most(0.08, "", zklock(main(Topic::Paths, PATHS_TASKS), Metric::RequestsPerCycle)),
        },
        Target {
            what: "draining 500 waiters in 4 processes",
            bounds: at_most(
                3.0,
                "requests per waiter",
                zklock(main(Topic::Drain, DRAINED), Metric::RequestsPerWaiter),
            ),
        },
        Target {
            what: "memory (RSS) for 10,000 held locks",
            bounds: at_most(10.0, "MB", zklock(main(Topic::Memory, KEPT), Metric::MemoryGrowth)),
        },
        Target {
            what: "uncontended `#[zk_lock]` call with in-memory locks",
            bounds: vec![Bound::new("µs above the plain function", Limit::Under(1.0), {
                let of = |who: Contestant| (main(Topic::Macro, 1), who, Metric::CallTime);
                results.within_rounds(&[of(Annotated), of(Plain)], |ns| (ns[0] - ns[1]) / 1e3)
            })],
        },
        Target {
            what: "`transactional` call on PostgreSQL, with fencing",
            bounds: at_most(1.5, "× a plain transaction, excluding the lock", {
                let of = |who: Contestant| (main(Topic::Transaction, 1), who, Metric::CallP50);
                let calls = [of(Transactional), of(PlainTransactionUnderLock), of(PlainTransaction)];
                // Subtract the cost of the lock itself, which was measured on the same transaction.
                results.within_rounds(&calls, |micros| {
                    let [transactional, under_lock, plain] = [micros[0], micros[1], micros[2]];
                    (transactional - (under_lock - plain)) / plain
                })
            }),
        },
    ]
}

fn main(topic: Topic, size: usize) -> Case {
    Case { topic, setup: Setup::MAIN, size }
}

impl Target {
    pub(crate) fn limits(&self) -> String {
        listed(self.bounds.iter().map(|bound| {
            let (word, value) = match bound.limit {
                Limit::AtLeast(value) => ("at least", value),
                Limit::AtMost(value) => ("at most", value),
                Limit::Under(value) => ("under", value),
            };
            format!("{word} {value} {}", bound.of)
        }))
    }

    pub(crate) fn measured(&self) -> String {
        listed(self.bounds.iter().map(|bound| {
            let measured = bound.measured.map_or("not measured".to_owned(), number);
            bound.bare.map_or(measured.clone(), |bare| format!("{measured} (bare: {})", number(bare)))
        }))
    }

    pub(crate) fn verdict(&self) -> &'static str {
        if self.bounds.iter().any(|bound| bound.measured.is_none()) {
            "not measured"
        } else if self.bounds.iter().all(Bound::is_met) {
            "met"
        } else {
            "**not met**"
        }
    }
}

impl Bound {
    fn new(of: &'static str, limit: Limit, measured: Option<f64>) -> Self {
        Self { of, limit, measured, bare: None }
    }

    fn beside(self, bare: Option<f64>) -> Self {
        Self { bare, ..self }
    }

    fn is_met(&self) -> bool {
        self.measured.is_some_and(|measured| match self.limit {
            Limit::AtLeast(value) => measured >= value,
            Limit::AtMost(value) => measured <= value,
            Limit::Under(value) => measured < value,
        })
    }
}

fn listed(parts: impl Iterator<Item = String>) -> String {
    parts.map(|part| part.trim().to_owned()).collect::<Vec<_>>().join("; ")
}

/// Returns the median ratio of `who` to the better of the two uses of Curator in each round.
/// `better` selects the better of two values.
fn of_better(
    results: &Results,
    case: Case,
    who: Contestant,
    metric: Metric,
    better: fn(f64, f64) -> f64,
) -> Option<f64> {
    let took_part =
        CURATOR.into_iter().filter(|curator| results.contestants(case).any(|found| found == *curator));
    let of: Vec<_> = std::iter::once(who).chain(took_part).map(|who| (case, who, metric)).collect();
    (of.len() > 1).then(|| {
        results.within_rounds(&of, |values| {
            values[0] / values[1..].iter().copied().reduce(better).unwrap_or(f64::NAN)
        })
    })?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contestant::Contestant::{CuratorEach, CuratorShared};

    #[test]
    fn what_was_not_measured_is_not_met() {
        let targets = targets(&Results::default());
        assert_eq!(targets.len(), 13);
        assert!(targets.iter().all(|target| target.verdict() == "not measured"));
    }

    #[test]
    fn the_better_use_of_curator_counts() {
        let mut results = Results::default();
        let case = Case { topic: Topic::OnePath, setup: Setup::MAIN, size: ONE_PATH_TASKS };
        for (who, value) in [(Zklock, 100.0), (CuratorEach, 4.0), (CuratorShared, 2.0), (Raw, 10.0)] {
            results.add(case, who, &vec![(Metric::CyclesPerSecond, value)]);
        }
        let targets = targets(&results);
        let target = targets.iter().find(|target| target.what.contains("FIFO")).unwrap();
        assert_eq!((target.measured().as_str(), target.verdict()), ("10.0; 25.0", "met"));
        assert_eq!(target.limits(), "at least 3 × raw; at least 25 × the faster use of Curator");
    }
}
