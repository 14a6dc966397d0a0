//! Checks the history of a run for violations of zklock's promises.
//!
//! [`check`] groups the logged events by operation and runs three checks. `holds` verifies mutual
//! exclusion, token order and fairness. `commits` compares the database with the logs. `causes`
//! verifies that every error can be explained by the `reach` of a concurrent fault. Each finding is
//! a [`Violation`].

mod causes;
mod commits;
mod holds;
mod reach;
#[cfg(test)]
mod tests;
mod violation;

use std::collections::BTreeMap;

pub use self::reach::{Affected, Reach};
pub use self::violation::Violation;
use super::event::{Event, LockKind, Outcome, What};

/// Everything that was recorded about a run.
#[derive(Debug, Default)]
pub struct History {
    /// The logs of all processes, in any order.
    pub events: Vec<Event>,
    /// The increments stored in the database, in commit order.
    pub increments: Vec<Increment>,
    /// The final value of each counter, by path.
    pub counters: BTreeMap<String, i64>,
    /// The faults that occurred during the run.
    pub faults: Vec<FaultWindow>,
    /// Whether transactions take their lock in the database that they write to. The database then
    /// frees the lock as soon as the transaction ends, possibly before the body notices.
    pub freed_by_database: bool,
}

/// A committed increment of a counter. The incrementing transaction writes this record too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Increment {
    /// The path of the lock, which is also the name of the counter.
    pub path: String,
    /// The value of the counter after the increment.
    pub value: i64,
    /// The fencing token of the lock that protected the increment.
    pub token: String,
    /// The id of the operation that made the increment.
    pub op: String,
}

/// A fault and the period during which it could have an effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultWindow {
    /// A description of the fault.
    pub fault: String,
    /// The start of the period, on the same clock as [`Event::at`].
    pub begin: u64,
    /// The end of the period.
    pub end: u64,
    /// The promise that the fault suspends, if any.
    pub excuse: Excuse,
    /// The errors that the fault may cause without breaking a promise.
    pub reach: Reach,
}

/// An anomaly that no lock service can prevent during a fault, and that is therefore not a
/// violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Excuse {
    /// All promises must hold during the fault.
    None,
    /// A COMMIT may arrive after the lock has passed on, because the network held it back or its
    /// process was suspended between the last lease check and sending it. The fence protects other
    /// transactions from such a COMMIT, but not readers without a transaction.
    LateCommit,
    /// The session of the named process was expired from outside. The process cannot know this
    /// until the server notifies it.
    Expired(String),
    /// An operator deleted or restored the store's queue entries. A process cannot know this until
    /// its next heartbeat, so a lock may have two holders, granted in any order, until the window
    /// ends. Tokens must still not repeat, and the fence must still prevent stale commits.
    Forgotten,
}

/// Returns all violations in `history`. An empty list means that the run passed.
pub fn check(history: &History) -> Vec<Violation> {
    let works = works(&history.events);
    let mut violations = Vec::new();
    holds::check(history, &works, &mut violations);
    commits::check(history, &works, &mut violations);
    causes::check(history, &works, &mut violations);
    violations
}

/// The events of one operation, collected from the logs.
#[derive(Debug, Default)]
struct Work<'h> {
    path: &'h str,
    asked: u64,
    fair: bool,
    kind: LockKind,
    increments: bool,
    granted: Option<(u64, &'h str)>,
    /// The last time at which the guard confirmed that the lock was held.
    held_until: Option<u64>,
    /// When the operation inspected the queue, and which operations were ahead of it.
    queue: Option<(u64, &'h [String])>,
    read: Option<(u64, i64)>,
    /// When the operation was cancelled or returned its outcome, whichever came first.
    over: Option<u64>,
    end: Option<(Outcome, &'h str)>,
}

impl Work<'_> {
    /// Returns `true` if the operation is a transaction that did not report a successful commit.
    fn is_undone(&self) -> bool {
        self.increments && self.end.is_none_or(|(outcome, _)| outcome.committed() != Some(true))
    }

    /// Returns the period during which the lock was certainly held.
    ///
    /// The period starts at a time read after the grant and ends at a time read before the last
    /// successful `is_held` call. A guard that still holds its lock has held it ever since the
    /// grant.
    fn hold(&self) -> Option<(u64, u64)> {
        let (granted, _) = self.granted?;
        self.held_until.filter(|until| *until >= granted).map(|until| (granted, until))
    }
}

fn works(events: &[Event]) -> BTreeMap<&str, Work<'_>> {
    let mut works: BTreeMap<&str, Work<'_>> = BTreeMap::new();
    for Event { at, op, what } in events {
        let work = works.entry(op).or_default();
        match what {
            What::Asked { path, fair, increments } => {
                (work.path, work.fair, work.increments) = (path, *fair, *increments);
                work.asked = *at;
            }
            What::As { kind } => work.kind = *kind,
            What::Granted { token } => work.granted = Some((*at, token)),
            What::Held => work.held_until = work.held_until.max(Some(*at)),
            What::Queue { ahead } => work.queue = Some((*at, ahead)),
            What::Read { value } => work.read = Some((*at, *value)),
            What::Leaving => work.over = work.over.or(Some(*at)),
            What::End { outcome, detail } => {
                work.over = work.over.or(Some(*at));
                work.end = Some((*outcome, detail));
            }
        }
    }
    works
}

/// Returns the name of the process that ran the operation `op`.
fn process_of(op: &str) -> &str {
    op.split_once('-').map_or(op, |(process, _)| process)
}

/// Returns `true` if the token `earlier` is lower than `later`. Both have the form
/// `<ensemble>/<token>`. Tokens from different ensembles are not comparable, so the result is
/// `false` for them.
fn is_below(earlier: &str, later: &str) -> bool {
    same_ensemble(earlier, later) && earlier < later
}

fn same_ensemble(one: &str, other: &str) -> bool {
    ensemble_of(one) == ensemble_of(other)
}

fn ensemble_of(token: &str) -> &str {
    token.split_once('/').map_or("", |(ensemble, _)| ensemble)
}
