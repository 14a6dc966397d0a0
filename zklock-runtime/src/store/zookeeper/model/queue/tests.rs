//! Runs the model with each combination of faults, and checks that it finds each deliberate bug.

use super::{Faults, Mutation, Setup, explore::explore};

const NONE: Faults = Faults { losses: 0, cancels: 0, lapses: 0, wipes: 0, deletes: 0 };
const TWO_AND_ONE: &[usize] = &[0, 0, 1];
const THREE_AND_ONE: &[usize] = &[0, 0, 0, 1];

/// Queues in which the last contender is behind another session's contender, with two more ahead.
const QUEUES: [&[usize]; 4] = [&[0, 0, 1, 0], &[0, 1, 1, 0], TAKING_TURNS, &[1, 1, 1, 0]];
const TAKING_TURNS: &[usize] = &[1, 0, 1, 0];

fn assert_promises_hold(session_of: &'static [usize], faults: Faults) {
    assert_no_violation(&Setup { session_of, is_queue: false, faults, mutation: None });
}

fn assert_promises_hold_for_queue(session_of: &'static [usize], faults: Faults) {
    assert_no_violation(&Setup { session_of, is_queue: true, faults, mutation: None });
}

fn assert_no_violation(setup: &Setup) {
    let started = std::time::Instant::now();
    match explore(setup) {
        Ok(states) => println!("{setup:?}: {states} states, {:?}", started.elapsed()),
        Err(found) => panic!("{setup:?}: {found}"),
    }
}

fn assert_bug_is_found(promise: &str, mutation: Mutation, faults: Faults) {
    for (session_of, is_queue) in [(TWO_AND_ONE, false), (TAKING_TURNS, true), (THREE_AND_ONE, false)] {
        if let Err(found) = explore(&Setup { session_of, is_queue, faults, mutation: Some(mutation) }) {
            assert!(found.starts_with(promise), "{mutation:?}: {found}");
            return;
        }
    }
    panic!("{mutation:?}: nothing was found");
}

#[test]
fn all_waiters_are_served_in_order() {
    assert_promises_hold(TWO_AND_ONE, NONE);
    assert_promises_hold(TWO_AND_ONE, Faults { losses: 1, ..NONE });
}

#[test]
fn the_promises_hold_with_one_cancellation() {
    assert_promises_hold(TWO_AND_ONE, Faults { cancels: 1, ..NONE });
}

/// Two withdrawals are needed before a wrong guess about the first contender can break the order.
#[test]
#[ignore = "is slow without optimization; scripts/test-before-release runs it"]
fn the_promises_hold_with_two_cancellations_in_alternating_sessions() {
    assert_promises_hold_for_queue(TAKING_TURNS, Faults { cancels: 2, ..NONE });
}

#[test]
fn the_promises_hold_when_a_session_expires() {
    assert_promises_hold(&[0, 0], Faults { lapses: 1, ..NONE });
    assert_promises_hold(&[0, 1], Faults { lapses: 1, ..NONE });
}

#[test]
fn no_waiter_hangs_in_a_deleted_directory() {
    assert_promises_hold(&[0, 0], Faults { wipes: 1, ..NONE });
    assert_promises_hold(&[0, 1], Faults { wipes: 1, ..NONE });
}

#[test]
fn a_waiter_whose_node_is_deleted_queues_again() {
    assert_promises_hold(&[0, 1], Faults { deletes: 1, ..NONE });
    assert_promises_hold(TWO_AND_ONE, Faults { deletes: 1, ..NONE });
}

#[test]
#[ignore = "is slow without optimization; scripts/test-before-release runs it"]
fn the_model_finds_each_deliberate_bug() {
    let gone = "passed on by one whose node is gone";
    assert_bug_is_found("two hold", Mutation::PassUnchecked, Faults { lapses: 1, ..NONE });
    assert_bug_is_found(gone, Mutation::PassByGone, Faults { wipes: 1, ..NONE });
    assert_bug_is_found("out of order", Mutation::AlwaysFirst, Faults { cancels: 1, ..NONE });
    assert_bug_is_found("out of order", Mutation::AlwaysMoveUp, Faults { cancels: 2, ..NONE });
    assert_bug_is_found("a contender waits forever", Mutation::RelinkToOver, Faults { cancels: 1, ..NONE });
    assert_bug_is_found("granted without a node", Mutation::TrustOwn, Faults { deletes: 1, ..NONE });
}

#[test]
#[ignore = "takes minutes; scripts/test-before-release runs it"]
fn the_promises_hold_with_several_faults_at_once() {
    assert_promises_hold(TWO_AND_ONE, Faults { losses: 1, cancels: 2, ..NONE });
    assert_promises_hold(TWO_AND_ONE, Faults { lapses: 1, ..NONE });
    assert_promises_hold(TWO_AND_ONE, Faults { wipes: 1, ..NONE });
    assert_promises_hold(TWO_AND_ONE, Faults { lapses: 1, cancels: 1, ..NONE });
    for queue in QUEUES {
        assert_promises_hold_for_queue(queue, Faults { losses: 1, cancels: 2, ..NONE });
    }
    assert_promises_hold_for_queue(TAKING_TURNS, Faults { lapses: 1, ..NONE });
    assert_promises_hold_for_queue(TAKING_TURNS, Faults { deletes: 1, ..NONE });
}
