//! Runs the model with each combination of faults, and checks that it finds each deliberate bug.

use super::{
    check::{Promise, explore},
    setup::{Faults, Mutation, Proof, Setup},
};

const NONE: Faults = Faults { breaks: 0, lapses: 0, cancels: 0, changes: 0, crashes: 0, lags: 0, deserts: 0 };

/// The last sequence number that can be ordered. The server repeats the following one forever.
const NEAR_THE_END: i32 = i32::MAX - 1;

#[test]
fn separate_processes_survive_lost_replies_and_expired_sessions() {
    assert_promises_hold(&Setup::three_processes("three processes", Faults { breaks: 1, lapses: 1, ..NONE }));
}

#[test]
fn separate_processes_survive_cancellations_and_crashes() {
    assert_promises_hold(&Setup::three_processes(
        "three processes",
        Faults { cancels: 1, breaks: 1, ..NONE },
    ));
    assert_promises_hold(&Setup::three_processes(
        "three processes",
        Faults { crashes: 1, breaks: 1, ..NONE },
    ));
}

#[test]
#[ignore = "is slow without optimization; scripts/test-before-release runs it"]
fn the_promises_hold_when_a_follower_lags() {
    assert_promises_hold(&Setup::three_processes("lag", Faults { lags: 1, breaks: 1, ..NONE }));
    assert_promises_hold(
        &Setup::two_processes("lag, hand-over", Faults { lags: 1, breaks: 1, ..NONE }).handing_over(),
    );
}

/// The session may expire while its client keeps getting replies.
#[test]
fn the_promises_hold_when_a_leader_loses_its_followers() {
    let desert = Faults { deserts: 1, lapses: 1, ..NONE };
    assert_promises_hold(&Setup::three_processes("desert", Faults { breaks: 1, ..desert }).of_two());
    assert_promises_hold(&Setup::two_processes("desert, hand-over", desert).of_two().handing_over());
}

#[test]
fn the_promises_hold_when_the_sequence_counter_overflows() {
    let at_the_end = |faults| Setup::three_processes("end of the counter", faults).starting_at(NEAR_THE_END);
    assert_promises_hold(&at_the_end(Faults { cancels: 1, breaks: 1, ..NONE }));
    assert_promises_hold(&at_the_end(Faults { lapses: 1, ..NONE }).of_two());
    assert_promises_hold(&at_the_end(Faults { breaks: 1, ..NONE }).starting_at(i32::MAX));
    assert_promises_hold(
        &Setup::two_processes("end, hand-over", Faults { cancels: 1, ..NONE })
            .starting_at(i32::MAX - 2)
            .handing_over(),
    );
}

#[test]
fn calls_of_one_process_queue_like_separate_processes() {
    assert_promises_hold(&Setup::two_processes("two processes", Faults { cancels: 1, breaks: 1, ..NONE }));
    assert_promises_hold(&Setup::two_processes("two processes", Faults { lapses: 1, ..NONE }));
}

#[test]
#[ignore = "is slow without optimization; scripts/test-before-release runs it"]
fn calls_of_one_process_hand_over_safely() {
    assert_promises_hold(
        &Setup::two_processes("hand-over", Faults { breaks: 1, lapses: 1, ..NONE }).handing_over(),
    );
    assert_promises_hold(
        &Setup::two_processes("hand-over", Faults { cancels: 1, breaks: 1, ..NONE }).handing_over(),
    );
}

#[test]
fn a_handover_survives_a_cancellation_and_an_expired_session() {
    assert_promises_hold(
        &Setup::two_processes("hand-over", Faults { cancels: 1, lapses: 1, ..NONE }).handing_over(),
    );
}

#[test]
#[ignore = "is slow without optimization; scripts/test-before-release runs it"]
fn the_promises_hold_when_a_session_is_replaced_silently() {
    let change = Faults { changes: 1, ..NONE };
    assert_promises_hold(&Setup::three_processes("change", change).of_two());
    assert_promises_hold(&Setup::two_processes("change", change).of_two().handing_over());
    assert_promises_hold(&Setup::two_processes("change", Faults { breaks: 1, ..change }).of_two());
    let by_owner = Setup::two_processes("change, by owner", change).of_two().proving(Proof::Owner);
    assert_promises_hold(&by_owner);
    assert_promises_hold(&by_owner.handing_over());
    assert_promises_hold(&Setup { faults: Faults { breaks: 1, ..change }, ..by_owner });
    assert_promises_hold(
        &Setup::two_processes("change, by every node", change).of_two().proving(Proof::EveryNode),
    );
}

/// This test needs gigabytes of memory.
#[test]
#[ignore = "takes minutes; scripts/test-before-release runs it"]
fn the_promises_hold_with_several_faults_at_once() {
    let desert = Faults { deserts: 1, lapses: 1, ..NONE };
    assert_promises_hold(&Setup::three_processes("desert", desert));
    assert_promises_hold(&Setup::two_processes("desert, hand-over", desert).handing_over());
    let three = Faults { breaks: 1, lapses: 1, cancels: 1, ..NONE };
    assert_promises_hold(&Setup::three_processes("three processes", three));
    assert_promises_hold(&Setup::two_processes("hand-over", three).handing_over());
    assert_promises_hold(&Setup::three_processes(
        "three processes",
        Faults { breaks: 2, cancels: 1, crashes: 1, ..NONE },
    ));
    assert_promises_hold(&Setup::three_processes("lag", Faults { lags: 1, breaks: 2, cancels: 1, ..NONE }));
    assert_promises_hold(
        &Setup::two_processes("lag, hand-over", Faults { lags: 1, breaks: 1, cancels: 1, ..NONE })
            .handing_over(),
    );
    assert_promises_hold(
        &Setup::three_processes("end of the counter", Faults { lapses: 1, ..NONE }).starting_at(NEAR_THE_END),
    );
    let change = Faults { changes: 1, breaks: 1, ..NONE };
    assert_promises_hold(&Setup::two_processes("change, by owner", change).of_two().proving(Proof::Owner));
    assert_promises_hold(
        &Setup::two_processes("change", Faults { lapses: 1, ..change }).of_two().handing_over(),
    );
}

#[test]
fn a_lease_without_a_margin_is_found() {
    let lapse = Faults { lapses: 1, ..NONE };
    assert_bug_is_found(
        &[Promise::OneHolder],
        &Setup::three_processes("margin", lapse).broken(Mutation::NoMargin),
    );
}

#[test]
fn a_heartbeat_that_needs_no_majority_is_found() {
    let desert = Setup::three_processes("desert", Faults { deserts: 1, lapses: 1, ..NONE });
    assert_bug_is_found(&[Promise::OneHolder], &desert.broken(Mutation::AnswersCount));
}

#[test]
fn a_grant_that_ignores_the_lease_is_found() {
    let lapse = Faults { lapses: 1, ..NONE };
    // `is_held` is false for such a grant, so there is no second holder. The bug shows in the token
    // order instead.
    assert_bug_is_found(
        &[Promise::RisingTokens],
        &Setup::three_processes("clock", lapse).broken(Mutation::GrantWithoutValidity),
    );
}

#[test]
fn an_ignored_lost_reply_is_found() {
    let lost = Faults { breaks: 1, ..NONE };
    for mutation in [Mutation::LostCreateForgotten, Mutation::DeleteOnce] {
        assert_bug_is_found(
            &[Promise::NoOrphan],
            &Setup::three_processes("lost answer", lost).broken(mutation),
        );
    }
    let lag = Setup::three_processes("lost answer", Faults { lags: 1, ..lost });
    assert_bug_is_found(&[Promise::NoOrphan], &lag.broken(Mutation::NotThereWithoutSync));
}

#[test]
fn an_orphan_of_a_cancelled_create_is_found() {
    let cancel = Faults { cancels: 1, ..NONE };
    assert_bug_is_found(
        &[Promise::NoOrphan],
        &Setup::three_processes("cancel", cancel).broken(Mutation::CancelledCreateForgotten),
    );
}

#[test]
fn a_wrong_order_at_the_end_of_the_counter_is_found() {
    let end = Setup::three_processes("end of the counter", NONE).starting_at(NEAR_THE_END);
    for mutation in [Mutation::SequencesAsText, Mutation::NamesAtTheEnd] {
        assert_bug_is_found(&[Promise::OneHolder, Promise::Order], &end.broken(mutation));
    }
}

#[test]
fn a_watch_set_too_late_is_found() {
    assert_bug_is_found(
        &[Promise::Progress],
        &Setup::three_processes("watch", NONE).broken(Mutation::WatchUnread),
    );
}

#[test]
fn a_wrong_hand_over_is_found() {
    let promises = [Promise::OneHolder, Promise::Order, Promise::RisingTokens];
    for (mutation, faults) in [
        (Mutation::HandOverByRevoked, Faults { lapses: 1, ..NONE }),
        (Mutation::HandOverUnchecked, Faults { lapses: 1, ..NONE }),
        (Mutation::HandOverByWaiter, Faults { cancels: 1, ..NONE }),
        (Mutation::HandOverOverForeign, NONE),
    ] {
        assert_bug_is_found(
            &promises,
            &Setup::two_processes("hand-over", faults).handing_over().broken(mutation),
        );
    }
}

#[test]
fn a_proof_of_the_session_by_a_single_node_is_found_to_be_unsafe() {
    let change = Setup::two_processes("change", Faults { changes: 1, ..NONE }).of_two();
    // A node created after the change belongs to the new session, while the held lock depends on
    // the old one.
    assert_bug_is_found(&[Promise::OneHolder], &change.proving(Proof::SomeNode));
    // Checking all known nodes is not enough, because a node found after the proof may belong to
    // the old session.
    for mutation in [Mutation::AdoptWithoutOwner, Mutation::AdoptForRecordedSession] {
        assert_bug_is_found(&[Promise::OneHolder], &change.proving(Proof::EveryNode).broken(mutation));
    }
    // The delete of the old session's node hits the new node, which has the same name in a
    // recreated directory.
    let again = change.proving(Proof::EveryNode).broken(Mutation::StrayKeepsUuid);
    assert_bug_is_found(&[Promise::OneHolder], &again);
}

/// Asserts that every promise holds in every state.
fn assert_promises_hold(setup: &Setup) {
    let report = explore(setup);
    if let Err(found) = report.outcome {
        panic!("{setup:?}: {found:?}");
    }
    assert!(report.states > 1000, "{setup:?}: only {} states", report.states);
}

/// Asserts that the setup's deliberate bug breaks one of `promises`.
fn assert_bug_is_found(promises: &[Promise], setup: &Setup) {
    let found = explore(setup).outcome.expect_err("nothing was found");
    assert!(promises.contains(&found.broken), "{setup:?}: {found:?}");
}
