use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::history::{Affected, Excuse, FaultWindow, Reach, Violation};
use super::log::now;
use crate::proxy::Rule;

/// The faults, violations and counts that the supervisor's tasks record during a run.
#[derive(Debug)]
pub(crate) struct Record {
    until: Instant,
    windows: RefCell<Vec<FaultWindow>>,
    violations: RefCell<Vec<Violation>>,
    /// Additional counters for the summary, by label.
    notes: RefCell<BTreeMap<&'static str, usize>>,
    /// Most faults take this lock for reading. A fault that must run alone takes it for writing.
    stage: RwLock<()>,
}

/// The last `CALM` seconds of every `ROUND` seconds have no new faults, so the run also tests that
/// nothing fails without a cause.
const ROUND: u64 = 30;
const CALM: u64 = 10;

impl Record {
    pub(super) fn new(time: Duration) -> Self {
        Self {
            until: Instant::now() + time,
            windows: RefCell::default(),
            violations: RefCell::default(),
            notes: RefCell::default(),
            stage: RwLock::default(),
        }
    }

    pub(super) fn remaining(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    /// Sleeps until the next fault is due. Returns `false` if the run's time is up.
    pub(super) async fn pause(&self, pause: Duration) -> bool {
        tokio::time::sleep(pause.min(self.remaining())).await;
        let left = self.remaining().as_secs() % ROUND;
        if left < CALM && self.remaining() > Duration::ZERO {
            let rest = Duration::from_secs(left + 1);
            tokio::time::sleep(rest.min(self.remaining())).await;
        }
        self.remaining() > Duration::ZERO
    }

    /// Waits until a fault may start that can overlap with other faults.
    pub(super) async fn start_shared_fault(&self) -> RwLockReadGuard<'_, ()> {
        self.stage.read().await
    }

    /// Waits until no other fault is active, and keeps new ones from starting until the guard is
    /// dropped.
    pub(super) async fn start_exclusive_fault(&self) -> RwLockWriteGuard<'_, ()> {
        self.stage.write().await
    }

    /// Records that a fault is about to begin, and returns the index of its window.
    pub(super) fn begin(&self, fault: &str, excuse: Excuse, reach: Reach) -> usize {
        let mut windows = self.windows.borrow_mut();
        windows.push(FaultWindow { fault: fault.to_owned(), begin: now(), end: u64::MAX, excuse, reach });
        windows.len() - 1
    }

    /// Records that a fault has ended, but that its effects may last for the duration `more`.
    pub(super) fn end(&self, window: usize, more: Duration) {
        let more = u64::try_from(more.as_nanos()).unwrap_or_default();
        self.windows.borrow_mut()[window].end = now() + more;
    }

    /// Records a fault after the fact. It began `ago` in the past, and its effects may last for
    /// `more`.
    pub(super) fn add_past_fault(&self, fault: &str, ago: Duration, more: Duration, reach: Reach) {
        let window = self.begin(fault, Excuse::None, reach);
        let ago = u64::try_from(ago.as_nanos()).unwrap_or_default();
        self.windows.borrow_mut()[window].begin -= ago;
        self.end(window, more);
    }

    /// Returns `true` if a fault that affects the locks of all processes is active.
    pub(super) fn is_disturbed(&self) -> bool {
        let windows = self.windows.borrow();
        windows.iter().any(|window| window.end == u64::MAX && window.reach.locks == Affected::All)
    }

    /// Returns `true` if a fault that can make `process` lose its locks has been active since the
    /// fault `window` began.
    pub(super) fn has_disturbed(&self, process: &str, window: usize) -> bool {
        let windows = self.windows.borrow();
        let begin = windows[window].begin;
        windows.iter().any(|window| window.end >= begin && window.reach.locks.include(process))
    }

    /// Counts `rule` in the summary if it has fired, which means that it matched a real request.
    pub(super) fn fired(&self, rule: Option<&Rule>) {
        if rule.is_some_and(Rule::has_fired) {
            self.note("request rules fired", 1);
        }
    }

    pub(super) fn note(&self, what: &'static str, count: usize) {
        *self.notes.borrow_mut().entry(what).or_default() += count;
    }

    pub(super) fn violation(&self, violation: Violation) {
        eprintln!("VIOLATION {violation}");
        self.violations.borrow_mut().push(violation);
    }

    pub(super) fn windows(&self) -> Vec<FaultWindow> {
        self.windows.borrow().clone()
    }

    pub(super) fn violations(&self) -> Vec<Violation> {
        self.violations.borrow().clone()
    }

    /// Returns the number of faults of each kind.
    pub(super) fn counts(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for window in self.windows.borrow().iter() {
            let kind = window.fault.split(' ').next().unwrap_or_default();
            *counts.entry(kind.to_owned()).or_default() += 1;
        }
        counts
    }

    pub(super) fn notes(&self) -> BTreeMap<&'static str, usize> {
        self.notes.borrow().clone()
    }
}
