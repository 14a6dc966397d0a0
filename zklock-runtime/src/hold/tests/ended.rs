//! A hold that has ended stays ended, and is released.

use super::*;
use crate::{Locks, TestClock};

const HOUR: Duration = Duration::from_hours(1);

/// Returns a hold whose deadline has passed, although no reaper has ended it.
fn overdue(path: &str) -> Arc<Hold> {
    hold_of(Lease::unlimited(), path, LockOptions { timeout: Some(Duration::ZERO), ..options() }).0
}

#[test]
fn g06_an_outer_transaction_does_not_revive_an_inner_lock_that_has_overrun() {
    let (outer, _) = hold("/outer");
    let _transaction = attach(&outer);
    let inner = overdue("/inner");

    outer.keep(&inner);
    assert_eq!(inner.loss(), Some(LostReason::Overrun));
}

#[test]
fn g06_a_restart_of_the_timeout_does_not_revive_a_lock_that_has_overrun() {
    let list = Hold::several(&[hold("/a").0, overdue("/b")]);

    for hold in [overdue("/a"), list] {
        assert_eq!(hold.restart(Some(HOUR)), Err(LostReason::Overrun));
        assert_eq!(hold.status(), Err(LostReason::Overrun));
    }
}

#[tokio::test(start_paused = true)]
async fn g07_the_reaper_releases_a_lock_that_was_lost_before_it_was_watched() {
    let locks = Locks::builder("memory:").test_clock(&TestClock::new()).await.unwrap();
    let (hold, released) = hold_of(Lease::unlimited_on(locks.clock().clone()), "/a", options());
    assert!(hold.end(LostReason::NodeGone));

    locks.reaper().watch(&hold);
    tokio::time::timeout(HOUR, hold.gone()).await.expect("the grace period has not started");
    assert_eq!(released.load(Ordering::SeqCst), 1);
}
