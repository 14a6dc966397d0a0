//! What the calls and the checks of one round have seen.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use super::plan::Plan;

/// The index of a call in [`Journal::calls`].
pub(super) type CallId = usize;

#[derive(Debug, Default)]
pub(super) struct Journal {
    pub(super) calls: Vec<(Plan, Outcome)>,
    pub(super) holds: Vec<Hold>,
    /// The number of connections that were opened during the fault.
    pub(super) new_connections: usize,
    /// The details of each occurrence, by the kind of violation.
    pub(super) violations: BTreeMap<String, Vec<String>>,
}

/// The result of a call, as the application sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The call has not returned from the named step.
    Running(String),
    Ok(Success),
    /// The body has failed on purpose.
    Declined,
    /// The error, given as its kind and message, says that nothing was written.
    Failed(&'static str, String),
    /// The error leaves open whether the transaction has committed.
    Unknown(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Success {
    /// The result comes from the body of the given call. With `once`, that can be an earlier call.
    ResultOf(CallId),
    /// The inner call got `Busy`, and the outer transaction has committed without it.
    AfterBusy,
    /// The inner call was declined, and the outer transaction has committed without it.
    AfterDecline,
}

/// A period during which a call has provably held the lock of an account.
#[derive(Debug)]
pub(super) struct Hold {
    pub(super) call: CallId,
    pub(super) account: u64,
    pub(super) period: Range<Instant>,
}

impl Journal {
    pub(super) fn report(&mut self, kind: impl Into<String>, details: String) {
        self.violations.entry(kind.into()).or_default().push(details);
    }

    pub(super) fn describe(&self, call: CallId) -> String {
        let (plan, outcome) = &self.calls[call];
        format!("call {call} with {plan:?}: {outcome:?}")
    }
}

impl fmt::Display for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut counts = BTreeMap::<_, usize>::new();
        for (_, outcome) in &self.calls {
            let kind = match outcome {
                Outcome::Running(_) => "running",
                Outcome::Ok(_) => "ok",
                Outcome::Declined => "declined",
                Outcome::Failed(kind, _) => kind,
                Outcome::Unknown(_) => "unknown",
            };
            *counts.entry(kind).or_default() += 1;
        }

        for (kind, count) in counts {
            write!(f, "{kind} {count}, ")?;
        }
        write!(f, "new connections {}", self.new_connections)?;
        for (kind, details) in &self.violations {
            write!(f, "\nVIOLATION {kind}\n  first of {}: {}", details.len(), details[0])?;
        }
        Ok(())
    }
}

#[derive(Debug, Default, Clone)]
pub(super) struct SharedJournal(Arc<Mutex<Journal>>);

impl SharedJournal {
    pub(super) fn lock(&self) -> MutexGuard<'_, Journal> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
