//! Each test builds a history that passes, changes one fact, and expects exactly one rule to break.

use super::{Rule, check};
use crate::history::{
    Answer, EarlyEnd, EffectKind, Facts, Failure, History, Hold, Outcome, Replay, Request, ScopeId, Tag, Tick,
};
use crate::language::{Form, Kind};
use crate::rules::{Prediction, Refusal};

const RETRYABLE: Failure =
    Failure { kind: "busy", is_retryable: true, may_have_committed: false, is_passed_on: true };
const DENYING: Failure = Failure { is_retryable: false, ..RETRYABLE };
const ADMITTING: Failure = Failure { may_have_committed: true, ..DENYING };

/// The tick at which every body ends.
const BODY_END: Tick = 100;

#[derive(Default)]
struct Example {
    history: History,
    facts: Facts,
}

impl Example {
    fn scope(&mut self, form: Form, caller: Option<ScopeId>, outcome: Outcome) -> ScopeId {
        let id = self.history.begin_scope(form, true, None, caller);
        self.history.scopes[id].outcome = outcome;
        self.history.scopes[id].body_ended = Some(BODY_END);
        id
    }

    fn transaction(&mut self, outcome: Outcome) -> ScopeId {
        self.scope(Form::Transactional, None, outcome)
    }

    /// Adds a transaction with the key 0 and one row, which is in the ledger if the transaction has committed.
    fn keyed(&mut self, outcome: Outcome) -> ScopeId {
        let scope = self.transaction(outcome);
        self.history.scopes[scope].key = Some(0);
        self.history.scopes[scope].paths = vec![0];
        let row = self.history.add_effect(scope, EffectKind::LedgerRow);
        self.facts.rows.extend((outcome == Outcome::Committed).then_some((row, None)));
        scope
    }

    /// Adds a row that the database has.
    fn stored(&mut self, scope: ScopeId, kind: EffectKind) -> Tag {
        let tag = self.history.add_effect(scope, kind);
        self.facts.rows.push((tag, None));
        tag
    }

    fn hold(&mut self, program: usize, kind: Kind, from: Tick, until: Tick) -> &mut Hold {
        let root = self.history.holds.len();
        let hold = Hold { program, account: 0, kind, root, scope: None, from, until, is_kept: false };
        self.history.holds.push(hold);
        &mut self.history.holds[root]
    }

    #[track_caller]
    fn breaks(&self, expected: &[Rule]) {
        let found = check(&self.history, &self.facts);
        assert_eq!(found.iter().map(|violation| violation.rule).collect::<Vec<_>>(), expected, "{found:?}");
    }

    #[track_caller]
    fn passes(&self) {
        self.breaks(&[]);
    }
}

#[test]
fn a_balance_below_its_payments_is_a_lost_update() {
    let mut example = Example::default();
    for _ in 0..2 {
        let scope = example.transaction(Outcome::Committed);
        let tag = example.history.add_effect(scope, EffectKind::LedgerRow);
        example.facts.rows.push((tag, Some(3)));
    }
    example.facts.balances.insert(3, 2);
    example.passes();

    example.facts.balances.insert(3, 1);
    example.breaks(&[Rule::LostUpdate]);
}

#[test]
fn a_successful_call_needs_its_rows() {
    let mut example = Example::default();
    let scope = example.transaction(Outcome::Committed);
    example.stored(scope, EffectKind::LedgerRow);
    example.passes();

    example.facts.rows.clear();
    example.breaks(&[Rule::MissingWrite]);
}

#[test]
fn an_unknown_outcome_commits_all_rows_or_none() {
    let mut example = Example::default();
    let scope = example.transaction(Outcome::Unknown);
    example.stored(scope, EffectKind::LedgerRow);
    example.stored(scope, EffectKind::LedgerRow);
    example.passes();

    example.facts.rows.pop();
    example.breaks(&[Rule::MissingWrite]);

    example.facts.rows.pop();
    example.passes();
}

#[test]
fn a_row_survives_neither_its_failed_call_nor_its_failed_transaction() {
    for failed in 0..2 {
        let mut example = Example::default();
        let outer = example.transaction(Outcome::Committed);
        let joined = example.scope(Form::Joined, Some(outer), Outcome::Committed);
        example.stored(joined, EffectKind::LedgerRow);
        example.passes();

        example.history.scopes[failed].outcome = Outcome::Undone;
        example.breaks(&[Rule::SurvivingWrite]);
    }
}

#[test]
fn a_call_does_not_succeed_after_its_bodys_commit() {
    let mut example = Example::default();
    let scope = example.transaction(Outcome::Unknown);
    example.history.scopes[scope].early_commit = Some(EarlyEnd::Confirmed);
    example.passes();

    example.history.scopes[scope].outcome = Outcome::Committed;
    example.breaks(&[Rule::FalseSuccess]);
}

#[test]
fn neither_a_success_nor_work_follows_a_bodys_rollback() {
    let mut example = Example::default();
    let scope = example.transaction(Outcome::Unknown);
    example.history.scopes[scope].early_rollback = Some(EarlyEnd::Confirmed);
    example.passes();

    example.history.scopes[scope].outcome = Outcome::Committed;
    example.breaks(&[Rule::FalseSuccess]);

    example.history.scopes[scope].outcome = Outcome::Unknown;
    let tag = example.history.add_effect(scope, EffectKind::AfterCommit);
    example.facts.work.push((tag, BODY_END + 1));
    example.breaks(&[Rule::MisplacedWork]);
}

#[test]
fn only_the_rows_after_a_bodys_rollback_may_survive() {
    let mut example = Example::default();
    let scope = example.transaction(Outcome::Unknown);
    let earlier = example.history.add_effect(scope, EffectKind::LedgerRow);
    example.history.scopes[scope].early_rollback = Some(EarlyEnd::Confirmed);
    example.stored(scope, EffectKind::LedgerRow);
    example.passes();

    example.facts.rows.push((earlier, None));
    example.breaks(&[Rule::SurvivingWrite]);
}

#[test]
fn an_unfenced_call_may_overtake_only_a_late_commit() {
    let mut example = Example::default();
    example.history.accounts_with_unfenced_payments.insert(3);
    let scope = example.transaction(Outcome::Committed);
    let tag = example.history.add_effect(scope, EffectKind::LedgerRow);
    example.facts.rows.push((tag, Some(3)));
    example.breaks(&[Rule::LostUpdate]);

    example.history.scopes[scope].has_slow_commit = true;
    example.passes();
}

#[test]
fn no_early_commit_excuses_an_empty_result() {
    let mut example = Example::default();
    let scope = example.keyed(Outcome::Undone);
    example.history.replays.push(Replay { key: 0, paths: vec![0], author: None, transaction: None });
    example.breaks(&[Rule::FalseReplay]);

    example.history.scopes[scope].early_commit = Some(EarlyEnd::Confirmed);
    example.breaks(&[Rule::FalseReplay]);
}

#[test]
fn work_runs_once_and_only_after_its_commit() {
    let mut example = Example::default();
    let scope = example.transaction(Outcome::Committed);
    let tag = example.history.add_effect(scope, EffectKind::AfterCommit);
    example.breaks(&[Rule::MissingWork]);

    let on_time = (tag, BODY_END + 1);
    let early = (tag, BODY_END - 1);
    let refused = (Tag::MAX, BODY_END + 1);
    for work in [vec![early], vec![on_time, on_time], vec![on_time, refused]] {
        example.facts.work = work;
        example.breaks(&[Rule::MisplacedWork]);
    }
    example.facts.work = vec![on_time];
    example.passes();

    example.history.scopes[scope].outcome = Outcome::Undone;
    example.breaks(&[Rule::MisplacedWork]);
}

#[test]
fn an_error_about_the_configuration_is_unexpected() {
    let mut example = Example::default();
    example.history.errors.push(("busy", String::new()));
    example.passes();

    example.history.errors.push(("config", String::new()));
    example.breaks(&[Rule::UnexpectedError]);
}

#[test]
fn a_key_commits_once() {
    let mut example = Example::default();
    example.keyed(Outcome::Undone);
    example.keyed(Outcome::Committed);
    example.passes();

    example.keyed(Outcome::Committed);
    example.breaks(&[Rule::DoubledKey]);
}

#[test]
fn a_stored_result_comes_from_the_call_that_committed() {
    let mut example = Example::default();
    let undone = example.keyed(Outcome::Undone);
    let committed = example.keyed(Outcome::Committed);
    example.history.replays.push(Replay {
        key: 0,
        paths: vec![0],
        author: Some(committed),
        transaction: None,
    });
    example.passes();

    example.history.replays[0].paths = vec![1];
    example.breaks(&[Rule::FalseReplay]);

    example.history.replays[0].paths = vec![1, 0];
    example.passes();

    example.history.replays[0].author = Some(undone);
    example.breaks(&[Rule::FalseReplay]);
}

/// Returns a failed transaction, scope 0, with each kind of write that outlasts a rollback.
fn failures_with_survivors() -> [Example; 3] {
    let [mut separate, mut early, mut myisam] = std::array::from_fn(|_| {
        let mut example = Example::default();
        example.transaction(Outcome::Undone);
        example
    });

    let fee = separate.scope(Form::RequiresNew, Some(0), Outcome::Committed);
    separate.stored(fee, EffectKind::LedgerRow);
    early.history.scopes[0].early_commit = Some(EarlyEnd::Confirmed);
    early.stored(0, EffectKind::LedgerRow);
    myisam.stored(0, EffectKind::MyIsamRow);
    [separate, early, myisam]
}

#[test]
fn an_error_admits_a_surviving_write_and_invites_no_repeat() {
    for mut example in failures_with_survivors() {
        example.history.scopes[0].failure = Some(ADMITTING);
        example.passes();

        example.history.scopes[0].failure = Some(DENYING);
        example.breaks(&[Rule::HiddenCommit]);

        example.history.scopes[0].failure = Some(RETRYABLE);
        example.breaks(&[Rule::UnsafeRepeat]);
    }
}

#[test]
fn retry_does_not_repeat_a_surviving_write() {
    for mut example in failures_with_survivors() {
        example.passes();

        example.history.scopes[0].is_repeated = true;
        example.breaks(&[Rule::UnsafeRepeat]);
    }
}

#[test]
fn only_a_broken_connection_excuses_a_repeat_after_a_bodys_rollback() {
    let mut example = Example::default();
    let scope = example.keyed(Outcome::Undone);
    example.history.scopes[scope].early_rollback = Some(EarlyEnd::Confirmed);
    example.stored(scope, EffectKind::LedgerRow);
    example.history.scopes[scope].is_repeated = true;
    example.breaks(&[Rule::UnsafeRepeat]);

    example.history.cuts = 1;
    example.passes();
}

#[test]
fn only_a_key_makes_an_unknown_outcome_retryable() {
    let mut example = Example::default();
    let scope = example.keyed(Outcome::Committed);
    example.history.scopes[scope].outcome = Outcome::Unknown;
    example.history.scopes[scope].failure = Some(Failure { is_retryable: true, ..ADMITTING });
    example.passes();

    example.history.scopes[scope].key = None;
    example.breaks(&[Rule::UnsafeRepeat]);
}

#[test]
fn a_keyed_call_is_repeated_after_a_broken_connection() {
    let mut example = Example::default();
    let scope = example.keyed(Outcome::Undone);
    example.history.scopes[scope].deserves_repeat = true;
    example.breaks(&[Rule::MissingRepeat]);

    example.history.scopes[scope].is_repeated = true;
    example.passes();
}

#[test]
fn only_retry_allows_further_attempts() {
    let attempt = |form, has_retry, earlier_attempts| {
        let mut example = Example::default();
        let scope = example.scope(form, None, Outcome::Committed);
        example.history.scopes[scope].has_retry = has_retry;
        example.history.scopes[scope].earlier_attempts = earlier_attempts;
        example
    };
    attempt(Form::Transactional, true, 2).passes();
    attempt(Form::Transactional, true, 3).breaks(&[Rule::ExtraAttempt]);
    attempt(Form::Transactional, false, 1).breaks(&[Rule::ExtraAttempt]);
    attempt(Form::Joined, true, 1).breaks(&[Rule::ExtraAttempt]);
}

#[test]
fn a_key_counts_as_reused_only_under_other_paths() {
    let mut example = Example::default();
    example.history.reused_keys.push(0);
    example.history.paths_of_keys.insert(0, [vec![1], vec![2]].into());
    example.passes();

    example.history.paths_of_keys.insert(0, [vec![1]].into());
    example.breaks(&[Rule::UnexpectedError]);
}

#[test]
fn only_readers_and_reentries_overlap() {
    let overlapping = |first, second| {
        let mut example = Example::default();
        example.hold(0, first, 1, 10);
        example.hold(1, second, 5, 20);
        example
    };
    overlapping(Kind::Read, Kind::Read).passes();
    overlapping(Kind::Read, Kind::Write).breaks(&[Rule::SecondHolder]);
    overlapping(Kind::Write, Kind::Read).breaks(&[Rule::SecondHolder]);

    let mut example = overlapping(Kind::Mutex, Kind::Mutex);
    example.breaks(&[Rule::SecondHolder]);
    example.history.holds[1].root = 0;
    example.passes();
}

#[test]
fn a_semaphore_admits_no_more_programs_than_it_has_permits() {
    let mut example = Example::default();
    example.hold(0, Kind::Permit, 1, 10);
    example.hold(1, Kind::Permit, 2, 10);
    example.passes();

    example.hold(2, Kind::Permit, 3, 10);
    example.breaks(&[Rule::SecondHolder]);
}

#[test]
fn a_kept_lock_excludes_others_until_its_transaction_ends() {
    let mut example = Example::default();
    let scope = example.transaction(Outcome::Committed);
    example.hold(0, Kind::Mutex, 1, 10).scope = Some(scope);
    example.hold(1, Kind::Mutex, BODY_END - 5, BODY_END - 1);
    example.passes();

    example.history.holds[0].is_kept = true;
    example.breaks(&[Rule::SecondHolder]);
}

#[test]
fn a_guard_excludes_others_beyond_its_transaction() {
    let mut example = Example::default();
    let scope = example.transaction(Outcome::Committed);
    let guard = example.hold(0, Kind::Mutex, 1, 10);
    guard.scope = Some(scope);
    guard.is_kept = true;
    example.hold(1, Kind::Mutex, BODY_END + 5, BODY_END + 20);
    example.passes();

    example.history.holds[0].until = BODY_END + 10;
    example.breaks(&[Rule::SecondHolder]);
}

#[test]
fn only_the_transaction_of_the_application_loses_the_locks_of_a_failed_savepoint() {
    let intruded = |form, savepoint_outcome| {
        let mut example = Example::default();
        let transaction = example.scope(form, None, Outcome::Committed);
        let savepoint = example.scope(Form::Savepoint, Some(transaction), savepoint_outcome);
        let kept = example.hold(0, Kind::Mutex, 1, 10);
        kept.scope = Some(savepoint);
        kept.is_kept = true;
        example.hold(1, Kind::Mutex, BODY_END - 5, BODY_END - 1);
        example
    };
    intruded(Form::Begin, Outcome::Undone).passes();
    intruded(Form::Begin, Outcome::Committed).breaks(&[Rule::SecondHolder]);
    intruded(Form::Transactional, Outcome::Undone).breaks(&[Rule::SecondHolder]);
}

#[test]
fn a_killed_holder_excuses_a_lost_update_only_if_it_had_lost_its_lock() {
    let mut example = Example::default();
    example.history.accounts_with_unfenced_payments.insert(3);
    let scope = example.scope(Form::Begin, None, Outcome::Committed);
    let tag = example.history.add_effect(scope, EffectKind::LedgerRow);
    example.facts.rows.push((tag, Some(3)));
    example.breaks(&[Rule::LostUpdate]);

    example.history.accounts_of_unconfirmed_victims.push(3);
    example.passes();
}

#[test]
fn the_error_of_a_joined_call_never_denies_a_write_that_has_survived() {
    let mut example = Example::default();
    let outer = example.transaction(Outcome::Undone);
    let joined = example.scope(Form::Joined, Some(outer), Outcome::Undone);
    example.history.scopes[outer].early_commit = Some(EarlyEnd::Confirmed);
    example.history.scopes[joined].failure = Some(ADMITTING);
    example.history.scopes[joined].final_failure = Some(DENYING);
    example.passes();

    example.stored(joined, EffectKind::LedgerRow);
    example.breaks(&[Rule::HiddenCommit]);

    example.history.scopes[joined].final_failure = Some(ADMITTING);
    example.passes();

    example.history.scopes[joined].failure = Some(DENYING);
    example.breaks(&[Rule::HiddenCommit]);
}

fn answered(prediction: Prediction, answer: Answer) -> Example {
    let mut example = Example::default();
    example.history.requests.push(Request { program: 0, call: String::new(), prediction, answer });
    example
}

#[test]
fn a_call_that_breaks_a_rule_gets_its_refusal_and_runs_no_body() {
    let at_once = Prediction::RefusedAtOnce(Refusal::Snapshot);
    let later = Prediction::RefusedLater(Refusal::Snapshot);
    for prediction in [at_once, later] {
        answered(prediction, Answer::Refused(Refusal::Snapshot)).passes();
        answered(prediction, Answer::Refused(Refusal::ForeignTransaction)).breaks(&[Rule::FalseRefusal]);
        answered(prediction, Answer::Admitted).breaks(&[Rule::MissingRefusal]);
    }

    answered(later, Answer::Missing).passes();
    answered(at_once, Answer::Missing).breaks(&[Rule::MissingRefusal]);
}

#[test]
fn a_call_that_keeps_the_rules_is_not_refused() {
    answered(Prediction::Accepted, Answer::Admitted).passes();
    answered(Prediction::Accepted, Answer::Missing).passes();
    answered(Prediction::Accepted, Answer::Refused(Refusal::Snapshot)).breaks(&[Rule::FalseRefusal]);

    answered(Prediction::Open, Answer::Refused(Refusal::Snapshot)).passes();
    answered(Prediction::Open, Answer::Refused(Refusal::ForeignTransaction)).breaks(&[Rule::FalseRefusal]);
}
