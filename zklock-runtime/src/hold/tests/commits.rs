//! The start and the end of a COMMIT that depends on several holds.

use std::{
    pin::pin,
    task::{Context, Waker},
};

use super::*;

#[test]
fn g07_no_commit_starts_while_the_store_of_a_joined_lock_is_disconnected() {
    let lease = Lease::unlimited();
    let (joined, _) = hold_of(lease.clone(), "/joined", options());

    lease.connected(false);
    assert_eq!(joined.start_joined_commit(), Err(LostReason::Unconfirmed));

    lease.connected(true);
    assert_eq!(joined.start_joined_commit(), Ok(()));
}

/// In a process that was paused, only the clock shows the loss.
#[test]
fn g07_no_commit_starts_after_the_lease_or_the_deadline_of_a_joined_lock() {
    let expired = Lease::until(Tick::from_nanos(0), "");
    let cases = [
        (expired, None, LostReason::Unconfirmed),
        (Lease::unlimited(), Some(Duration::ZERO), LostReason::Overrun),
    ];

    for (lease, timeout, reason) in cases {
        let (joined, _) = hold_of(lease, "/joined", LockOptions { timeout, ..options() });
        assert_eq!(joined.state(), State::Held);
        assert_eq!(joined.start_joined_commit(), Err(reason));
    }
}

#[test]
fn g06_an_outer_body_can_be_stopped_after_an_inner_commit_was_refused() {
    let (outer, _) = hold("/a");
    let inner = Hold::nested(&outer, options());
    inner.release();

    assert_eq!(inner.start_joined_commit(), Err(LostReason::Released));
    assert!(outer.end(LostReason::Overrun), "the outer hold still counts the refused COMMIT");
}

#[test]
fn g07_a_loss_during_an_inner_commit_wakes_the_outer_body_after_that_commit() {
    let (outer, _) = hold("/a");
    let inner = Hold::nested(&outer, options());
    let transaction = attach(&inner);
    inner.start_commit().unwrap();
    assert!(!outer.end(LostReason::NodeGone));

    let mut change = pin!(outer.change());
    let mut context = Context::from_waker(Waker::noop());
    assert!(change.as_mut().poll(&mut context).is_pending());

    transaction.commit_is_over();
    assert!(change.poll(&mut context).is_ready(), "the outer body was not woken");
}
