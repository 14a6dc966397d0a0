//! Compares what the programs were told with what they have left in the database.
//!
//! These checks do no I/O. `outcomes` checks the results of calls, `repeats` checks keys and retries, `refusals`
//! checks the rules of inner locks, and `holders` checks exclusion. The [lane](crate::lane) checks
//! the rules that need the servers.

mod holders;
mod known_faults;
mod outcomes;
mod refusals;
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

/// The ways in which a round can fail.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Rule {
    /// An account's balance differs from the number of its payments.
    LostUpdate,
    /// A call has succeeded without its row, or an unknown outcome has committed only some rows.
    MissingWrite,
    /// A row has outlasted the failure of its call or of its transaction.
    SurvivingWrite,
    /// A call has returned `Ok` after its body's own COMMIT, ROLLBACK or DDL.
    FalseSuccess,
    /// The `after_commit` work of a committed transaction has not run.
    MissingWork,
    /// Such work has run twice, before its commit, or without one.
    MisplacedWork,
    /// A correct program has got an error such as `Config` or `Backend`.
    UnexpectedError,
    /// A call that breaks a rule of inner locks has run its body, or has not got `Config`.
    MissingRefusal,
    /// A call has got the `Config` of a rule that it does not break.
    FalseRefusal,
    /// Two bodies have committed with one key of `once`.
    DoubledKey,
    /// A stored result does not come from the body that committed its key.
    FalseReplay,
    /// `retry` has repeated a body, or an error invites a repeat, although a write of that body has survived.
    UnsafeRepeat,
    /// `may_have_committed` is false although a write has survived.
    HiddenCommit,
    /// A call with `once` and `retry` was not repeated after its connection broke under the body.
    MissingRepeat,
    /// A body has run more often than `retry` allows.
    ExtraAttempt,
    /// A path has had more holders than its kind of lock admits.
    SecondHolder,
    /// A program or one of its transactions has not ended.
    Hang,
    /// A connection has not returned to its pool, or has kept a transaction, a lock or a setting.
    UncleanConnection,
    /// A path has stayed taken after its round.
    LeftoverLock,
    /// A task has panicked without being told to, even if that panic was caught.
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
    refusals::check(history, &mut found);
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
