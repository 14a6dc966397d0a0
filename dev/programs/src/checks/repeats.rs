//! Checks that a key commits once (G14), and that nothing repeats a commit or invites its caller to.

use super::{Rule, Violation, has_left_rows, known_faults, rows_left};
use crate::history::{EffectKind, Facts, Failure, History, Outcome, Replay, ScopeId};
use crate::language::{Form, RETRIES};

pub(super) fn check(history: &History, facts: &Facts, found: &mut Vec<Violation>) {
    check_keys(history, facts, found);
    check_reused_keys(history, found);
    found.extend(history.replays.iter().filter_map(|replay| check_replay(history, facts, replay)));

    for (id, scope) in history.scopes.iter().enumerate() {
        let mut survivors = survivors(history, facts, id);
        survivors.retain(|survivor| !is_repeated_after_own_rollback(history, id, *survivor));
        if let Some(survivor) = survivors.first().filter(|_| scope.is_repeated) {
            found.push(
                Rule::UnsafeRepeat.because(format!("`retry` has repeated scope {id} despite {survivor:?}")),
            );
        }
        for failure in [scope.failure, scope.final_failure].into_iter().flatten() {
            found.extend(survivors.iter().find_map(|survivor| check_error(history, id, failure, *survivor)));
        }
        if scope.earlier_attempts > most_repeats(history, id) {
            let details = format!("scope {id} follows {} attempts of its call", scope.earlier_attempts);
            found.push(Rule::ExtraAttempt.because(details));
        }
        if scope.deserves_repeat && !scope.is_repeated && !known_faults::may_miss_repeat(history, id) {
            found.push(
                Rule::MissingRepeat.because(format!("scope {id} has lost its connection, and has a key")),
            );
        }
    }
}

fn most_repeats(history: &History, id: ScopeId) -> usize {
    let scope = &history.scopes[id];
    if scope.has_retry && scope.form.begins_transaction() { RETRIES } else { 0 }
}

/// The record of a key names only the call's own paths, and not those of its inner calls.
fn check_reused_keys(history: &History, found: &mut Vec<Violation>) {
    for key in &history.reused_keys {
        if history.paths_of_keys.get(key).is_none_or(|lists| lists.len() < 2) {
            let details =
                format!("key {key} counts as reused, although all of its calls have the same paths");
            found.push(Rule::UnexpectedError.because(details));
        }
    }
}

fn check_keys(history: &History, facts: &Facts, found: &mut Vec<Violation>) {
    let has_committed_key = |id: &ScopeId| {
        // After an early commit, an inner call's statements commit one by one, with or without its record.
        let scope = &history.scopes[*id];
        let is_atomic = scope.transaction == *id || history.transaction_of(*id).early_commit.is_none();

        // After a body's own ROLLBACK, its later statements commit without the record, so a repeat runs them again.
        let has_record = rows_left(history, facts, *id).any(|row| !row.follows_rollback);
        scope.key.is_some() && is_atomic && has_record
    };

    let authors: Vec<_> = (0..history.scopes.len()).filter(has_committed_key).collect();
    for (index, first) in authors.iter().enumerate() {
        let has_same_key = |second: &&ScopeId| history.scopes[**second].key == history.scopes[*first].key;
        if let Some(second) = authors[index + 1..].iter().find(has_same_key) {
            found.push(
                Rule::DoubledKey.because(format!("the scopes {first} and {second} have committed one key")),
            );
        }
    }
}

fn check_replay(history: &History, facts: &Facts, replay: &Replay) -> Option<Violation> {
    let Replay { key, paths, author, transaction } = replay;
    let Some(author) = *author else {
        return Some(Rule::FalseReplay.because(format!("key {key} has returned an empty result")));
    };

    // A transaction sees its own record, even if it rolls back later.
    let scope = &history.scopes[author];
    let is_own_record = *transaction == Some(scope.transaction) && scope.outcome != Outcome::Undone;
    let has_committed = has_left_rows(history, facts, author) && !scope.is_rolled_back_by_body();

    let has_same_path = *paths == scope.paths || paths.iter().any(|path| scope.paths.contains(path));
    let is_same_request = scope.key == Some(*key) && has_same_path;
    let is_true = is_same_request && (is_own_record || has_committed);
    (!is_true)
        .then(|| Rule::FalseReplay.because(format!("key {key} has returned the result of scope {author}")))
}

/// A write inside a scope that is in the database, and that a repeat of the scope would make again.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Survivor {
    /// A row of an inner `requires_new` call.
    SeparateCommit,
    /// A row that the body's own COMMIT or DDL has committed.
    EarlyCommit,
    /// A row that has committed alone, after the body's own ROLLBACK.
    RowAfterRollback,
    MyIsamRow,
    /// A row of the scope's own commit.
    OwnCommit,
}

fn survivors(history: &History, facts: &Facts, id: ScopeId) -> Vec<Survivor> {
    let scope = &history.scopes[id];
    let present = history.effects_inside(id).filter(|(tag, _)| facts.count(*tag) > 0);
    let classified = present.filter_map(|(_, effect)| match effect.kind {
        EffectKind::AfterCommit => None,
        EffectKind::MyIsamRow => Some(Survivor::MyIsamRow),
        EffectKind::LedgerRow if !history.is_same_transaction(effect.scope, id) => {
            Some(Survivor::SeparateCommit)
        }
        // Among the inner calls, only a joined one promises to undo its rows.
        EffectKind::LedgerRow if scope.transaction != id && scope.form != Form::Joined => None,
        EffectKind::LedgerRow if effect.follows_rollback => Some(Survivor::RowAfterRollback),
        EffectKind::LedgerRow if history.transaction_of(id).early_commit.is_some() => {
            Some(Survivor::EarlyCommit)
        }
        EffectKind::LedgerRow => Some(Survivor::OwnCommit),
    });
    classified.collect()
}

/// Returns `true` if `retry` has repeated scope `id` after a broken connection, which has hidden its body's ROLLBACK.
///
/// Only the connection could reveal that ROLLBACK, and a call with a key is repeated without such a proof.
fn is_repeated_after_own_rollback(history: &History, id: ScopeId, survivor: Survivor) -> bool {
    let scope = &history.scopes[id];
    survivor == Survivor::RowAfterRollback && scope.is_repeated && scope.key.is_some() && history.cuts > 0
}

/// Checks that the error of the call that ran scope `id` admits `survivor`, and invites no harmful repeat.
fn check_error(history: &History, id: ScopeId, failure: Failure, survivor: Survivor) -> Option<Violation> {
    let scope = &history.scopes[id];
    let is_known_fault = survivor == Survivor::MyIsamRow && known_faults::may_hide_myisam_write(history, id);
    if !scope.form.is_transactional() || is_known_fault || is_documented_limit(history, id, failure, survivor)
    {
        return None;
    }

    // The key's record is committed together with the scope's own rows, so a repeat does not write them again.
    let is_repeat_harmless =
        scope.key.is_some() && matches!(survivor, Survivor::OwnCommit | Survivor::EarlyCommit);
    let Failure { kind, .. } = failure;
    if failure.is_retryable && !is_repeat_harmless {
        Some(
            Rule::UnsafeRepeat
                .because(format!("the error `{kind}` of scope {id} is retryable despite {survivor:?}")),
        )
    } else if !failure.may_have_committed {
        Some(Rule::HiddenCommit.because(format!("the error `{kind}` of scope {id} denies {survivor:?}")))
    } else {
        None
    }
}

fn is_documented_limit(history: &History, id: ScopeId, failure: Failure, survivor: Survivor) -> bool {
    match survivor {
        // Only the rollback reveals an early commit, and a cut can prevent that rollback.
        Survivor::EarlyCommit => failure.is_passed_on && history.cuts > 0,
        // An inner call's error knows nothing of the writes that follow an outer body's ROLLBACK. With a key, a
        // broken connection invites a repeat even if it hides that ROLLBACK.
        Survivor::RowAfterRollback => {
            let may_invite_repeat = history.scopes[id].key.is_some() && history.cuts > 0;
            failure.is_passed_on || (may_invite_repeat && failure.may_have_committed)
        }
        // An `unfenced` call that has lost its connection does not look for non-transactional tables, so its error
        // stays retryable.
        Survivor::MyIsamRow => history.cuts > 0 && !history.scopes[id].is_fenced,
        Survivor::SeparateCommit | Survivor::OwnCommit => false,
    }
}
