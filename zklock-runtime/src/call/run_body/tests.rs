//! Tests that the user's function is never polled without its lock, even if the background task
//! that enforces timeouts is late.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::Waker,
    time::Duration,
};

use uuid::Uuid;

use super::*;
#[cfg(feature = "zookeeper")]
use crate::background::clock::Tick;
use crate::{
    handle::locks::Locks,
    hold::{Contender, Done, Grant, Lease},
    options::LockOptions,
    path::LockPath,
    token::{Ensemble, FencingToken},
};

#[derive(Debug)]
struct NoContender;

impl Contender for NoContender {
    fn release(self: Box<Self>, done: Done) {
        drop(done);
    }
}

/// Returns a guard whose timeout no background task enforces. This simulates a background thread
/// that gets no CPU time.
fn unwatched(timeout: Option<Duration>, lease: Arc<Lease>) -> Guard {
    let grant = Grant {
        path: LockPath::new("/a").unwrap(),
        options: LockOptions { kind: crate::kind::Kind::Fair, timeout, wait: None, function: "test" },
        token: FencingToken::new(Ensemble::MEMORY, 1, 0, 0),
        attempt: Uuid::new_v4(),
        lease,
    };
    Guard::new(Hold::new(grant, Box::new(NoContender)), Locks::memory())
}

/// Polls a body once, calls `meanwhile`, and polls again. Asserts that the second poll stops the
/// body without running it, and returns the reason.
fn stopped(guard: &Guard, meanwhile: impl FnOnce()) -> LostReason {
    let polls = AtomicUsize::new(0);
    let body = poll_fn(|_| {
        polls.fetch_add(1, Ordering::SeqCst);
        Poll::<()>::Pending
    });
    let mut run = pin!(guard.supervise(body));
    let mut context = Context::from_waker(Waker::noop());
    assert!(run.as_mut().poll(&mut context).is_pending());
    meanwhile();
    let Poll::Ready(Err(Interrupted { reason, has_run: true })) = run.as_mut().poll(&mut context) else {
        panic!("polled {polls:?} times, the last one without the lock")
    };
    assert_eq!(polls.load(Ordering::SeqCst), 1);
    reason
}

#[test]
fn g06_a_body_is_not_polled_past_its_limit_even_without_the_reaper() {
    let guard = unwatched(Some(Duration::from_hours(1)), Lease::unlimited());
    let pass_the_limit = || {
        guard.hold().extend(Duration::from_millis(1)).unwrap();
        std::thread::sleep(Duration::from_millis(2));
    };
    assert_eq!(stopped(&guard, pass_the_limit), LostReason::Overrun);
}

#[cfg(feature = "zookeeper")]
#[test]
fn g07_a_body_is_not_polled_past_its_lease_even_without_the_reaper() {
    // A lease cannot be shortened, so this one must outlast a stall before the first poll.
    let length = Duration::from_secs(4);
    let lease = Lease::until(Tick::now() + length, "");
    let guard = unwatched(None, lease.clone());
    assert_eq!(stopped(&guard, || std::thread::sleep(length)), LostReason::Unconfirmed);
    let lease = Lease::until(Tick::NEVER, "");
    let guard = unwatched(None, lease.clone());
    assert_eq!(stopped(&guard, || lease.end()), LostReason::SessionExpired);
}

/// The deadline check may be skipped only during the poll in which the lock was granted.
#[cfg(feature = "sqlx")]
#[test]
fn g03_a_body_checks_its_deadline_after_begin() {
    let guard = unwatched(Some(Duration::ZERO), Lease::unlimited());
    let frame = || Frame::call(guard.locks().clone(), guard.hold().clone(), true);
    let poll = |frame| {
        let mut run = pin!(guard.supervise_in(frame, poll_fn(|_| Poll::Ready(()))));
        run.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    };
    assert!(matches!(poll(frame()), Poll::Ready(Ok(()))));
    let later = frame();
    later.clear_just_granted();
    assert!(matches!(
        poll(later),
        Poll::Ready(Err(Interrupted { reason: LostReason::Overrun, has_run: false }))
    ));
}

/// The `has_body` flag decides which warning is logged when a lock is not released in time.
#[test]
fn a_guard_has_a_body_for_as_long_as_one_is_run() {
    let guard = unwatched(None, Lease::unlimited());
    assert!(!guard.hold().has_body());
    let runs = [(); 2].map(|()| guard.supervise(async {}));
    for run in runs {
        assert!(guard.hold().has_body());
        drop(run);
    }
    assert!(!guard.hold().has_body());
}

/// The reply to a nested call's COMMIT never arrives, and the reaper releases the lock. The outer
/// body must then stop waiting.
#[cfg(feature = "sqlx")]
#[test]
fn g07_a_body_does_not_wait_for_an_inner_commit_after_losing_its_lock() {
    let guard = unwatched(None, Lease::unlimited());
    let options = LockOptions { kind: crate::kind::Kind::Fair, timeout: None, wait: None, function: "test" };
    let inner = Hold::nested(guard.hold(), options);
    inner.start_commit().unwrap();
    let meanwhile = || {
        assert!(!guard.hold().end(LostReason::Closed), "taken with a COMMIT on its way");
        guard.hold().force_release();
    };
    assert_eq!(stopped(&guard, meanwhile), LostReason::Closed);
}
