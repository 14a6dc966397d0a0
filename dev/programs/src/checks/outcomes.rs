//! Checks that the data and the `after_commit` work agree with the result of each call (G4 and G12).

use super::{Rule, Violation, has_left_rows, known_faults};
use crate::history::{EarlyEnd, Effect, EffectKind, Facts, History, Outcome, Scope, ScopeId, Tag};
use crate::language::{ACCOUNTS, Account};
use crate::rules::Refusal;

pub(super) fn check(history: &History, facts: &Facts, found: &mut Vec<Violation>) {
    found.extend((0..ACCOUNTS).filter_map(|account| check_balance(history, facts, account)));

    for (tag, effect) in history.effects.iter().enumerate() {
        found.extend(match effect.kind {
            EffectKind::LedgerRow => check_row(history, facts, tag, effect),
            EffectKind::AfterCommit => check_work(history, facts, tag, effect),
            // No rollback undoes such a row, so only the checks of repeats apply.
            EffectKind::MyIsamRow => None,
        });
    }
    if facts.work.iter().any(|(tag, _)| *tag >= history.effects.len()) {
        found.push(Rule::MisplacedWork.because("work has run although zklock had refused it"));
    }

    for (id, scope) in history.scopes.iter().enumerate() {
        let has_ended = [scope.early_commit, scope.early_rollback].contains(&Some(EarlyEnd::Confirmed));
        if has_ended && scope.outcome == Outcome::Committed {
            found.push(
                Rule::FalseSuccess.because(format!("scope {id} has succeeded after its body had ended it")),
            );
        }
    }

    // A body's own COMMIT or ROLLBACK can leave the connection without a transaction, which a later inner call
    // rightly refuses.
    let has_early_end = history.scopes.iter().any(Scope::has_ended_early);
    let is_explained = |kind: &str, message: &str| {
        let is_config = |text| kind == "config" && message.contains(text);
        (has_early_end && is_config("is in no transaction"))
            // The calls of a round share their keys, whichever paths they lock.
            || (kind == "key reused" && message.contains("under another path"))
            // `refusals` checks the call that was refused. Its callers may pass the error on.
            || Refusal::of(kind, message).is_some()
            || known_faults::may_refuse_requires_new(history, kind, message)
    };
    let unexpected =
        history.errors.iter().filter(|(kind, message)| !is_expected(kind) && !is_explained(kind, message));
    found.extend(
        unexpected.map(|(kind, message)| Rule::UnexpectedError.because(format!("{kind}: {message}"))),
    );
}

/// Each payment adds one row and one to the balance, so the two must be equal.
fn check_balance(history: &History, facts: &Facts, account: Account) -> Option<Violation> {
    // A body's own COMMIT frees a transaction lock, and precedes the write to the fence row of a kept lock.
    let payments = || facts.rows.iter().filter(|(_, other)| *other == Some(account));
    let has_committed_early =
        payments().any(|(tag, _)| history.transaction_of(history.effects[*tag].scope).early_commit.is_some());

    // Nothing rejects the COMMIT that an unfenced holder has sent before it loses its lock. Such a holder also leaves
    // the older token in the fence row, so an older fenced holder can still commit.
    let may_have_committed_late = history.accounts_with_unfenced_payments.contains(&account)
        && payments().any(|(tag, _)| {
            let transaction = history.transaction_of(history.effects[*tag].scope);
            transaction.has_slow_commit
                || transaction.outcome == Outcome::Unknown
                || (transaction.may_have_unknown_outcome() && history.cuts > 0)
        });

    // A process that has lost its session cannot stop the payment that its program makes for it.
    let may_have_lacked_lock = history.accounts_of_unconfirmed_victims.contains(&account);

    let is_excused = may_have_committed_late || has_committed_early || may_have_lacked_lock;
    let rows = payments().count();
    let balance = facts.balances.get(&account).copied().unwrap_or(0);
    (rows != balance && !is_excused).then(|| {
        Rule::LostUpdate.because(format!("account {account} has {rows} payments, but the balance {balance}"))
    })
}

fn check_row(history: &History, facts: &Facts, tag: Tag, effect: &Effect) -> Option<Violation> {
    // After a body has ended its transaction, any part of its writes may be committed.
    let transaction = history.transaction_of(effect.scope);
    let is_rolled_back = transaction.is_rolled_back_by_body() && !effect.follows_rollback;
    if transaction.has_ended_early() && !is_rolled_back {
        return None;
    }

    let must_exist = !is_rolled_back && must_survive(history, facts, effect.scope);
    let rule = match (must_exist, facts.count(tag)) {
        (true, 1) | (false, 0) => return None,
        (true, 0) => Rule::MissingWrite,
        _ => Rule::SurvivingWrite,
    };
    Some(rule.because(format!(
        "the ledger has row {tag} of scope {} {} times",
        effect.scope,
        facts.count(tag)
    )))
}

fn check_work(history: &History, facts: &Facts, tag: Tag, effect: &Effect) -> Option<Violation> {
    let transaction = history.transaction_of(effect.scope);
    let describe = |problem| format!("work {tag} of scope {} {problem}", effect.scope);

    let Some((_, tick)) = facts.work.iter().find(|(other, _)| *other == tag) else {
        // zklock skips the work if the outcome is unknown.
        let is_due = must_survive(history, facts, effect.scope) && !transaction.may_have_unknown_outcome();
        return is_due.then(|| Rule::MissingWork.because(describe("has not run")));
    };

    let problem = if is_undone(history, facts, effect.scope) || transaction.is_rolled_back_by_body() {
        "has run without a commit"
    } else if transaction.body_ended.is_none_or(|end| *tick < end) {
        "has run before the commit"
    } else if facts.count(tag) > 1 {
        "has run twice"
    } else {
        return None;
    };
    Some(Rule::MisplacedWork.because(describe(problem)))
}

/// Returns `true` if the rows of `scope` must be there. After an unknown outcome, one row calls for all others.
fn must_survive(history: &History, facts: &Facts, scope: ScopeId) -> bool {
    savepoints_and_transaction(history, scope).all(|id| match history.scopes[id].outcome {
        Outcome::Committed => true,
        Outcome::Undone => false,
        Outcome::Unknown => has_left_rows(history, facts, id),
    })
}

/// Returns `true` if `scope` is known not to have committed. An unknown outcome without any write stays unknown.
fn is_undone(history: &History, facts: &Facts, scope: ScopeId) -> bool {
    savepoints_and_transaction(history, scope).any(|id| match history.scopes[id].outcome {
        Outcome::Committed => false,
        Outcome::Undone => true,
        Outcome::Unknown => {
            let has_written = history
                .effects
                .iter()
                .any(|effect| effect.scope == id && effect.kind == EffectKind::LedgerRow);
            has_written && !has_left_rows(history, facts, id)
        }
    })
}

fn savepoints_and_transaction(history: &History, scope: ScopeId) -> impl Iterator<Item = ScopeId> {
    history.enclosing(scope).filter(move |outer| history.is_same_transaction(*outer, scope))
}

/// Returns `true` for the errors that contention, a broken connection or a slow machine can cause.
fn is_expected(kind: &str) -> bool {
    matches!(
        kind,
        "busy"
            | "commit unknown"
            | "database"
            | "deadlock"
            | "fenced"
            | "lost"
            | "not committed"
            | "overrun"
            | "transaction ended"
            | "unavailable"
            | "wrong kind"
    )
}
