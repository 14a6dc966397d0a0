//! Compares what the programs were told with what they have left in the database.
//!
//! These checks do no I/O. `outcomes` checks the results of calls, `repeats` checks keys and retries, and
//! `holders` checks exclusion. The [lane](crate::lane) checks the rules that need the servers.

mod holders;
mod known_faults;
mod outcomes;
mod repeats;
#[cfg(test)]
mod tests;

use std::fmt::{self, Display, Formatter};

use crate::history::{Effect, EffectKind, Facts, History, ScopeId};

#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) rule: Rule,
    pub(crate) details: String,
}

/// The ways in which a round can fail. README.md says what each one means.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Rule {
    LostUpdate,
    MissingWrite,
    SurvivingWrite,
    FalseSuccess,
    MissingWork,
    MisplacedWork,
    UnexpectedError,
    DoubledKey,
    FalseReplay,
    UnsafeRepeat,
    HiddenCommit,
    MissingRepeat,
    SecondHolder,
    Hang,
    UncleanConnection,
    LeftoverLock,
    Panic,
}

impl Display for Violation {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.details)
    }
}

impl Rule {
    pub(crate) fn because(self, details: impl Into<String>) -> Violation {
        Violation { rule: self, details: details.into() }
    }
}

pub(crate) fn check(history: &History, facts: &Facts) -> Vec<Violation> {
    let mut found = Vec::new();
    outcomes::check(history, facts, &mut found);
    repeats::check(history, facts, &mut found);
    holders::check(history, &mut found);
    found
}

/// Returns `true` if the ledger has a row of `scope`, or of a savepoint inside it.
fn has_left_rows(history: &History, facts: &Facts, scope: ScopeId) -> bool {
    rows_left(history, facts, scope).next().is_some()
}

/// Returns the rows of `scope`, and of the savepoints inside it, that are in the ledger.
fn rows_left<'a>(history: &'a History, facts: &Facts, scope: ScopeId) -> impl Iterator<Item = &'a Effect> {
    history.effects_inside(scope).filter_map(move |(tag, effect)| {
        let is_row = effect.kind == EffectKind::LedgerRow && history.is_same_transaction(effect.scope, scope);
        (is_row && facts.count(tag) > 0).then_some(effect)
    })
}
