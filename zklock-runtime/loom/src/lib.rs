//! Runs the races on a hold's state under loom, which tries every interleaving of the threads.
//!
//! `hold/life.rs` of the runtime is compiled here unchanged. It takes its atomic type from the
//! parent module, which is loom's in this package.
#![cfg(test)]

use loom::{
    sync::{Arc, atomic::AtomicU64},
    thread,
};

use self::life::{AtomicLife, DeferredEnd, Life, Requires, State};

#[path = "../../src/hold/life.rs"]
mod life;

/// The variants of `zklock::LostReason`. `life.rs` names all of them, so it stops compiling if they differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LostReason {
    Unconfirmed,
    Disconnected,
    SessionExpired,
    NodeGone,
    Overrun,
    Closed,
    Released,
    Expired,
}

/// Finishes a nested COMMIT. If a loss was waiting for it, this returns whether that has ended the lock now.
fn finish_nested_commit(life: &mut Life) -> Option<bool> {
    match life.finish_nested_commit() {
        DeferredEnd::Absent => None,
        DeferredEnd::Applied => Some(true),
        DeferredEnd::LeftToOthers => Some(false),
    }
}

/// Applies `transition` to `life` on a new thread.
fn spawn<T: 'static>(life: &Arc<AtomicLife>, transition: fn(&mut Life) -> T) -> thread::JoinHandle<T> {
    let life = life.clone();
    thread::spawn(move || life.update(transition))
}

#[test]
fn g05_exactly_one_of_release_loss_and_overrun_wins() {
    loom::model(|| {
        let life = Arc::new(AtomicLife::new());
        let loss = spawn(&life, |life| life.end(LostReason::NodeGone));
        let overrun = spawn(&life, |life| life.end_unless_committing(LostReason::Overrun));
        let winners = (life.update(Life::release), loss.join().unwrap(), overrun.join().unwrap());
        let expected = match winners {
            (true, false, false) => State::Released,
            (false, true, false) => State::Ended(LostReason::NodeGone),
            (false, false, true) => State::Ended(LostReason::Overrun),
            _ => panic!("not exactly one winner: {winners:?}"),
        };
        assert_eq!(life.load().state(), expected);
    });
}

#[test]
fn g07_a_commit_starts_or_the_hold_ends_but_never_both() {
    loom::model(|| {
        let life = Arc::new(AtomicLife::new());
        let loss = spawn(&life, |life| life.end(LostReason::NodeGone));
        let started = life.update(Life::start_commit);
        let expected = if loss.join().unwrap() { Err(LostReason::NodeGone) } else { Ok(()) };
        assert_eq!(started, expected);
    });
}

#[test]
fn g07_a_loss_during_nested_commits_takes_effect_once_after_the_last() {
    // Without a bound, three threads that retry their compare-and-swap take minutes to explore.
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(2);
    model.check(|| {
        let life = Arc::new(AtomicLife::new());
        let commits = [(); 2].map(|()| {
            let life = life.clone();
            thread::spawn(move || {
                life.update(|life| life.start_nested_commit(Requires::Held)).ok()?;
                assert_eq!(life.load().state(), State::Committing, "ended during a COMMIT");
                life.update(finish_nested_commit)
            })
        });
        let ended_directly = life.update(|life| life.end(LostReason::NodeGone));
        let deferred = commits.into_iter().filter_map(|commit| commit.join().unwrap());
        assert_eq!(usize::from(ended_directly) + deferred.filter(|&ended| ended).count(), 1);
        assert_eq!(life.load().state(), State::Ended(LostReason::NodeGone));
    });
}

#[test]
fn g06_a_forced_end_does_not_wait_for_a_nested_commit() {
    loom::model(|| {
        let life = Arc::new(AtomicLife::new());
        life.update(|life| life.start_nested_commit(Requires::HeldOrKept)).unwrap();
        assert!(!life.update(|life| life.end(LostReason::Closed)));
        let commit = spawn(&life, finish_nested_commit);
        let forced = life.update(|life| life.force_end(LostReason::Released));
        assert_eq!(life.load().state(), State::Ended(LostReason::Closed));
        assert_eq!(commit.join().unwrap(), Some(!forced));
    });
}

#[test]
fn a_commit_is_uncounted_once() {
    loom::model(|| {
        let life = Arc::new(AtomicLife::new());
        life.update(Life::start_commit).unwrap();
        let other = spawn(&life, Life::finish_commit);
        assert_ne!(life.update(Life::finish_commit), other.join().unwrap());
    });
}

/// These are the steps of `Hold::gone` and `Hold::notify`.
#[test]
fn a_waiter_sees_the_removal_or_is_notified() {
    loom::model(|| {
        let life = Arc::new(AtomicLife::new());
        let store = thread::spawn({
            let life = life.clone();
            move || {
                life.update(|life| life.is_removed = true);
                life.load().is_watched
            }
        });
        life.update(|life| life.is_watched = true);
        let sees_removal = life.load().is_removed;
        assert!(store.join().unwrap() || sees_removal, "the wake-up was lost");
    });
}
