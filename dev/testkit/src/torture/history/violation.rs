use std::fmt;

use super::Outcome;

/// A broken promise. The numbers G1 to G15 refer to `docs/concepts/promises.md`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[expect(missing_docs, reason = "`Display` shows what each field means")]
pub enum Violation {
    /// G1: two guards of one path reported holding the lock at the same time.
    Overlap { path: String, first: String, second: String, nanos: u64 },
    /// G2: a later grant did not get a higher token.
    TokenRegression { path: String, earlier: String, later: String },
    /// G9: a fair lock was not granted in queue order.
    OutOfOrder { path: String, earlier: String, later: String },
    /// G9: a fair lock was granted while an earlier waiter was still waiting.
    Overtaken { path: String, waiter: String, by: String },
    /// G1 or G2: two transactions set the counter to the same value.
    LostUpdate { path: String, value: i64, first: String, second: String },
    /// G1 or G2: the counter does not equal the number of increments.
    WrongCount { path: String, counter: i64, increments: usize },
    /// G2: a transaction was committed after the transaction of a newer holder.
    StaleCommit { path: String, newer: String, stale: String },
    /// G4: a holder did not see a write that an earlier holder committed.
    CommitAfterRelease { path: String, writer: String, reader: String },
    /// G3: an increment was committed without a grant, or with a token that differs from the
    /// grant's.
    NotGranted { op: String },
    /// G12: one operation was committed twice.
    Twice { op: String },
    /// G12: the outcome that the caller received contradicts the database.
    Dishonest { op: String, outcome: Outcome, committed: bool },
    /// G7, G12: a caller received an error that no concurrent fault can cause.
    NoCause { op: String, outcome: Outcome, detail: String },
    /// G2: a token of a replaced ensemble appeared after a token of its successor.
    OldEnsemble { path: String, earlier: String, later: String },
    /// An operation returned an error that no fault in this test should cause.
    Unexpected { op: String, error: String },
    /// G8: a queue entry remained although no task was holding or waiting for the lock.
    Orphan { node: String, owner: String },
    /// G5: a transaction was left open.
    OpenTransaction { what: String },
    /// G13: an action did not finish in time although no fault prevented it.
    NoProgress { what: String },
}

impl Violation {
    /// Returns the name of this kind of violation, under which the summary counts it.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Overlap { .. } => "overlap",
            Self::TokenRegression { .. } => "token regression",
            Self::OutOfOrder { .. } => "out of order",
            Self::Overtaken { .. } => "overtaken",
            Self::LostUpdate { .. } => "lost update",
            Self::WrongCount { .. } => "wrong count",
            Self::StaleCommit { .. } => "stale commit",
            Self::CommitAfterRelease { .. } => "commit after release",
            Self::NotGranted { .. } => "commit without grant",
            Self::Twice { .. } => "committed twice",
            Self::Dishonest { .. } => "dishonest outcome",
            Self::NoCause { .. } => "failure without a cause",
            Self::OldEnsemble { .. } => "old ensemble",
            Self::Unexpected { .. } => "unexpected error",
            Self::Orphan { .. } => "orphan",
            Self::OpenTransaction { .. } => "open transaction",
            Self::NoProgress { .. } => "no progress",
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.name())?;
        match self {
            Self::Overlap { path, first, second, nanos } => {
                let millis = nanos / 1_000_000;
                write!(f, "{first} and {second} both held {path}, for at least {millis} ms")
            }
            Self::TokenRegression { path, earlier, later } => {
                write!(f, "{later} held {path} after {earlier}, with a token that is not higher")
            }
            Self::OutOfOrder { path, earlier, later } => {
                write!(f, "{later} held {path} after {earlier}, although it was ahead in the queue")
            }
            Self::Overtaken { path, waiter, by } => {
                write!(f, "{by} was granted {path} while {waiter} was waiting ahead of it")
            }
            Self::LostUpdate { path, value, first, second } => {
                write!(f, "{first} and {second} both set the counter of {path} to {value}")
            }
            Self::WrongCount { path, counter, increments } => {
                write!(f, "the counter of {path} is {counter} after {increments} increments")
            }
            Self::StaleCommit { path, newer, stale } => {
                write!(f, "{stale} committed on {path} after {newer}, whose token is higher")
            }
            Self::CommitAfterRelease { path, writer, reader } => {
                write!(f, "{reader} held {path} but did not see the commit of the earlier holder {writer}")
            }
            Self::NotGranted { op } => write!(f, "{op} committed without a grant that has the same token"),
            Self::Twice { op } => write!(f, "{op} is in the database more than once"),
            Self::Dishonest { op, outcome, committed: true } => {
                write!(f, "{op} returned {outcome:?}, but was committed")
            }
            Self::Dishonest { op, outcome, committed: false } => {
                write!(f, "{op} returned {outcome:?}, but was not committed")
            }
            Self::NoCause { op, outcome, detail } => {
                write!(f, "{op} returned {outcome:?}, but no concurrent fault explains that: {detail}")
            }
            Self::OldEnsemble { path, earlier, later } => {
                write!(f, "{later} held {path} after {earlier}, with a token from a replaced ensemble")
            }
            Self::Unexpected { op, error } => write!(f, "{op} failed with: {error}"),
            Self::Orphan { node, owner } => write!(f, "{owner} left the queue entry {node} behind"),
            Self::OpenTransaction { what } | Self::NoProgress { what } => f.write_str(what),
        }
    }
}
