//! Tests the rules, with single cases and with a seeded simulation.
//!
//! The simulation has no mutex. Any call may read and write at any time, as if every lock were lost
//! at once, so the invariants must follow from the compare-and-set alone.

use std::collections::BTreeMap;

use super::{
    period::Periods,
    rules::{Decision, JobKind, Reading, Rules},
};
use crate::store::job::{JobOutcome, Record};

const PERIOD: i64 = 60_000;
const ONE_ATTEMPT: Rules = Rules { periods: Periods::Fixed(PERIOD), attempts: 1, kind: JobKind::Plain };

#[test]
fn no_period_has_too_many_starts_and_no_call_invents_a_success() {
    let (mut starts, mut skips) = (0, 0);
    for seed in 1..=300 {
        let mut world = World::new(seed);
        (0..1000).for_each(|_| world.step());
        starts += world.starts.len();
        skips += world.skips;
    }
    assert!(starts > 1000 && skips > 1000, "{starts} periods had a start, and {skips} calls were skipped");
}

#[test]
fn a_call_shortly_before_a_boundary_belongs_to_the_next_period() {
    for (period, early) in [(1000, 100), (PERIOD, 6000), (86_400_000, 10_000)] {
        let rules = Rules { periods: Periods::Fixed(period), attempts: 1, kind: JobKind::Plain };
        assert_eq!(rules.period_of_call(5 * period - early - 1), 4 * period);
        assert_eq!(rules.period_of_call(5 * period - early), 5 * period);
    }
}

#[test]
fn a_record_from_the_future_is_replaced_unless_the_request_was_slow() {
    let decide = |started, delay| {
        let last = Some(Record { started, attempt: 1, nonce: 0, outcome: JobOutcome::Succeeded });
        ONE_ATTEMPT.decide(0, Reading { last, now: 5, delay })
    };
    assert_eq!(decide(PERIOD + 5, 0), Decision::Succeeded);
    assert_eq!(decide(PERIOD + 6, 0), Decision::Start { started: 5, attempt: 1 });
    assert_eq!(decide(PERIOD + 6, 1), Decision::Succeeded);
}

#[test]
fn a_waiting_call_follows_a_clock_that_was_set_back() {
    let decision = ONE_ATTEMPT.decide(100 * PERIOD, Reading { last: None, now: 5, delay: 0 });
    assert_eq!(decision, Decision::Start { started: 5, attempt: 1 });
}

struct World {
    seed: u32,
    random: u64,
    rules: Rules,
    time: i64,
    stored: Option<Record>,
    callers: [CallState; 4],
    /// The number of starts in each period.
    starts: BTreeMap<i64, u32>,
    /// The latest start of a run whose body has succeeded.
    last_success: Option<i64>,
    skips: usize,
}

#[derive(Clone, Copy)]
enum CallState {
    Idle,
    Reading { called: i64 },
    Writing { called: i64, from: Option<Record>, to: Record },
    Running(Record),
}

impl World {
    fn new(seed: u32) -> Self {
        Self {
            seed,
            random: seed.into(),
            rules: Rules { periods: Periods::Fixed(PERIOD), attempts: 1 + seed % 3, kind: JobKind::Plain },
            time: 10 * PERIOD,
            stored: None,
            callers: [CallState::Idle; 4],
            starts: BTreeMap::new(),
            last_success: None,
            skips: 0,
        }
    }

    /// Lets time pass, and lets one caller take its next step or die.
    fn step(&mut self) {
        let longest = if self.below(100) == 0 { 3 * PERIOD } else { PERIOD / 20 };
        self.time += self.below(longest);
        // The store's clock is unsteady, as after failovers between servers whose clocks differ.
        let now = self.time - self.below(PERIOD / 2);
        let index = usize::try_from(self.below(4)).unwrap();
        let dies = self.below(10) == 0;
        self.callers[index] = match self.callers[index] {
            _ if dies => CallState::Idle,
            CallState::Idle => CallState::Reading { called: now },
            CallState::Reading { called } => self.read(called, now),
            CallState::Writing { from, to, .. } if self.stored == from => self.start(to),
            CallState::Writing { called, .. } => CallState::Reading { called },
            CallState::Running(record) => self.finish(record),
        };
    }

    fn read(&mut self, called: i64, now: i64) -> CallState {
        let (due, from) = (self.rules.period_of_call(called), self.stored);
        match self.rules.decide(due, Reading { last: from, now, delay: 0 }) {
            Decision::Succeeded => {
                assert!(self.last_success >= Some(called / PERIOD * PERIOD), "seed {}", self.seed);
                self.skips += 1;
                CallState::Idle
            }
            Decision::Exhausted(_) => {
                assert!(self.starts.range(called / PERIOD..).next().is_some(), "seed {}", self.seed);
                CallState::Idle
            }
            Decision::Start { started, attempt } => {
                assert!(started / PERIOD >= called / PERIOD, "seed {}", self.seed);
                let to = Record { started, attempt, nonce: 0, outcome: JobOutcome::Started };
                CallState::Writing { called, from, to }
            }
        }
    }

    fn start(&mut self, record: Record) -> CallState {
        let starts = self.starts.entry(record.started / PERIOD).or_default();
        *starts += 1;
        assert!(*starts <= self.rules.attempts, "seed {}", self.seed);
        let last = self.stored.replace(record);
        assert!(last.map(Record::encode) < Some(record.encode()), "seed {}", self.seed);
        if let Some(last) = last.filter(|last| last.outcome == JobOutcome::Succeeded) {
            assert!(last.started / PERIOD < record.started / PERIOD, "seed {}", self.seed);
        }
        CallState::Running(record)
    }

    fn finish(&mut self, record: Record) -> CallState {
        let outcome = if self.below(2) == 0 { JobOutcome::Succeeded } else { JobOutcome::Failed };
        if outcome == JobOutcome::Succeeded {
            self.last_success = self.last_success.max(Some(record.started));
        }
        if self.stored == Some(record) {
            self.stored = Some(Record { outcome, ..record });
        }
        CallState::Idle
    }

    fn below(&mut self, limit: i64) -> i64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33).cast_signed() % limit
    }
}
