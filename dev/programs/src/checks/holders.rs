//! Checks that a path never has more holders than its kind of lock admits (G1 and G4).

use std::collections::BTreeSet;

use super::{Rule, Violation};
use crate::history::{History, Hold, Outcome, Tick};
use crate::language::{Form, Kind, PERMITS};

pub(super) fn check(history: &History, found: &mut Vec<Violation>) {
    let holds: Vec<_> = history.holds.iter().filter(|hold| is_proven(history, hold)).collect();

    for &second in &holds {
        let beside: Vec<_> =
            holds.iter().copied().filter(|first| starts_beside(history, first, second)).collect();
        let is_too_many = if second.kind == Kind::Permit {
            // The calls of one program can share a permit, so only programs count.
            let programs: BTreeSet<_> = beside.iter().chain([&second]).map(|hold| hold.program).collect();
            programs.len() > PERMITS as usize
        } else {
            beside.iter().any(|first| first.kind.is_exclusive() || second.kind.is_exclusive())
        };

        if is_too_many {
            let others: Vec<_> = beside.iter().map(|first| describe(first)).collect();
            let details = format!(
                "on path {}, {} starts beside {}",
                second.account,
                describe(second),
                others.join(" and ")
            );
            found.push(Rule::SecondHolder.because(details));
        }
    }
}

fn describe(hold: &Hold) -> String {
    format!("the {:?} of program {} in scope {:?}", hold.kind, hold.program, hold.scope)
}

/// Returns `true` if the database cannot have freed the lock of `hold` early.
///
/// A transaction lock is free as soon as its connection breaks or its transaction ends. Any hold in a transaction
/// may have re-entered such a lock, so that transaction must have committed. The application's transaction also
/// loses the locks that it has taken inside a savepoint, if it rolls that savepoint back.
fn is_proven(history: &History, hold: &Hold) -> bool {
    let scopes = [hold.scope, history.holds[hold.root].scope];
    let enclosing = scopes.into_iter().flatten().flat_map(|scope| history.enclosing(scope));
    enclosing
        .filter(|id| {
            history.scopes[*id].transaction == *id || history.transaction_of(*id).form == Form::Begin
        })
        .all(|id| history.scopes[id].outcome == Outcome::Committed && !history.scopes[id].has_ended_early())
}

/// Returns `true` if `second` has begun during `first`, and zklock has confirmed both afterwards.
fn starts_beside(history: &History, first: &Hold, second: &Hold) -> bool {
    let both_held_until = excludes_until(history, first, second).min(excludes_until(history, second, first));
    first.account == second.account
        && first.root != second.root
        && first.from < second.from
        && second.from < both_held_until
}

/// Returns the tick until which `hold` must keep `other` out.
fn excludes_until(history: &History, hold: &Hold, other: &Hold) -> Tick {
    // A transaction may lock its own path again.
    let Some(scope) = hold.scope.filter(|_| hold.is_kept && hold.program != other.program) else {
        return hold.until;
    };

    // A guard can outlive the transaction.
    history.transaction_of(scope).body_ended.map_or(hold.until, |end| end.max(hold.until))
}
