mod commits;
mod deep_reentry;
mod ended;
mod open_transactions;

use std::{pin::Pin, sync::atomic::AtomicUsize};

use zklock_testkit::wait_until;

use super::{reaper::Reaper, *};
use crate::{background::thread::Background, error::Error, token::Ensemble};

/// A contender that counts how often it is released.
#[derive(Debug)]
struct Counted(Arc<AtomicUsize>);

impl Contender for Counted {
    fn release(self: Box<Self>, done: Done) {
        self.0.fetch_add(1, Ordering::SeqCst);
        drop(done);
    }
}

/// A transaction whose abort does nothing.
struct Quiet;

impl Stop for Quiet {
    fn stop(&self) -> Pin<Box<dyn Future<Output = Result<(), crate::error::Cause>> + Send>> {
        Box::pin(std::future::ready(Ok(())))
    }
}

/// A transaction whose aborts never end. It counts how many have started.
struct Hanging(AtomicUsize);

impl Stop for Hanging {
    fn stop(&self) -> Pin<Box<dyn Future<Output = Result<(), crate::error::Cause>> + Send>> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Box::pin(std::future::pending())
    }
}

fn options() -> LockOptions {
    LockOptions { kind: crate::kind::Kind::Fair, timeout: None, wait: None, function: "test" }
}

fn hold(path: &str) -> (Arc<Hold>, Arc<AtomicUsize>) {
    hold_of(Lease::unlimited(), path, options())
}

fn hold_of(lease: Arc<Lease>, path: &str, options: LockOptions) -> (Arc<Hold>, Arc<AtomicUsize>) {
    let released = Arc::new(AtomicUsize::new(0));
    let grant = Grant {
        path: LockPath::new(path).unwrap(),
        options,
        token: FencingToken::new(Ensemble::MEMORY, 1, 0, 0),
        attempt: Uuid::new_v4(),
        lease,
    };
    (Hold::new(grant, Box::new(Counted(released.clone()))), released)
}

fn attach(hold: &Arc<Hold>) -> Attached {
    let transaction: Arc<dyn Stop> = Arc::new(Quiet);
    hold.attach(&transaction)
}

#[test]
fn g06_the_store_is_not_blamed_if_the_lease_expired_only_after_the_deadline() {
    let lease = Lease::until(Tick::from_nanos(0), "");
    let timeout = Some(Duration::ZERO);
    let (hold, _) = hold_of(lease.clone(), "/a", LockOptions { timeout, ..options() });
    assert_eq!(hold.loss(), Some(LostReason::Unconfirmed));
    lease.confirm(Tick::from_nanos(hold.deadline().as_nanos() + 1));
    while lease.verdict(Tick::now()).is_none() {}
    assert_eq!(hold.loss(), Some(LostReason::Overrun));
}

#[tokio::test]
async fn g06_the_reaper_releases_a_lock_although_the_abort_of_its_transaction_hangs() {
    const SOON: Duration = Duration::from_secs(30);

    let background = Background::start().unwrap();
    let reaper = Reaper::start(&background, Duration::from_millis(20));
    let timeout = Some(Duration::ZERO);
    let (hold, released) = hold_of(Lease::unlimited(), "/a", LockOptions { timeout, ..options() });
    let aborts = Arc::new(Hanging(AtomicUsize::new(0)));
    let transaction: Arc<dyn Stop> = aborts.clone();
    let _attached = hold.attach(&transaction);

    reaper.watch(&hold);
    wait_until(SOON, "the abort", async || aborts.0.load(Ordering::SeqCst) > 0).await.unwrap();
    wait_until(SOON, "the release", async || released.load(Ordering::SeqCst) == 1).await.unwrap();
}

#[test]
fn g07_no_hold_is_ended_while_a_nested_commit_is_in_flight() {
    let (outer, released) = hold("/a");
    let middle = Hold::nested(&outer, options());
    let inner = Hold::nested(&middle, options());
    let transaction = attach(&inner);
    inner.start_commit().unwrap();
    for each in [&outer, &middle, &inner] {
        assert_eq!(each.state(), State::Committing);
        assert!(!each.end(LostReason::NodeGone), "taken with a COMMIT on its way");
    }
    // The caller drops its guard while the COMMIT is still in flight.
    inner.release();
    assert!(!outer.end(LostReason::NodeGone), "taken with a COMMIT on its way");
    drop(transaction);
    // Both outer locks were lost during the COMMIT. Now that the COMMIT is over, they have ended.
    assert_eq!(outer.state(), State::Ended(LostReason::NodeGone));
    assert_eq!(middle.state(), State::Ended(LostReason::NodeGone));
    outer.release();
    assert_eq!(released.load(Ordering::SeqCst), 1);
}

#[test]
fn g07_no_nested_commit_starts_when_the_outer_hold_has_ended() {
    let (outer, _) = hold("/a");
    let middle = Hold::nested(&outer, options());
    let inner = Hold::nested(&middle, options());
    assert!(outer.end(LostReason::Closed));
    assert_eq!(inner.start_commit(), Err(LostReason::Closed));
    assert_eq!(middle.state(), State::Held, "the steps that were taken on the way are taken back");
}

#[test]
fn g04_a_joined_lock_is_kept_until_the_outer_transaction_has_ended() {
    let (outer, outer_released) = hold("/outer");
    let (joined, released) = hold("/joined");
    let entered_again = Hold::nested(&joined, options());
    let transaction = attach(&outer);
    outer.keep(&entered_again);
    for each in [&entered_again, &joined, &outer] {
        each.release();
    }
    let counts = || (released.load(Ordering::SeqCst), outer_released.load(Ordering::SeqCst));
    assert_eq!(counts(), (0, 0), "free before the transaction has ended");
    drop(transaction);
    assert_eq!(counts(), (1, 1));
    assert!(joined.is_gone() && entered_again.is_gone());
}

#[test]
fn g07_a_lock_that_joined_twice_or_was_released_does_not_prevent_the_commit() {
    let (outer, _) = hold("/outer");
    let (joined, released) = hold("/joined");
    let again = Hold::nested(&joined, options());
    let (around, _) = hold("/around");
    let below = Hold::nested(&around, options());
    let transaction = attach(&outer);
    for each in [&joined, &again, &below] {
        outer.keep(each);
    }
    around.release();
    for each in [&joined, &again, &below] {
        each.start_joined_commit().unwrap();
    }
    assert!(!joined.end(LostReason::NodeGone), "taken with a COMMIT on its way");
    for each in [&again, &joined, &below] {
        each.release();
    }
    assert_eq!(released.load(Ordering::SeqCst), 0, "free before the transaction has ended");
    drop(transaction);
    for each in [&joined, &around] {
        assert!(each.is_gone() && each.state() == State::Released);
    }
}

/// After a COMMIT without a reply, the transaction may still be open. The lock must stay taken
/// until the transaction has been aborted, but the functions of the outer calls can be stopped at
/// once.
#[test]
fn g07_outer_bodies_can_be_stopped_after_a_commit_without_a_reply() {
    let (around, released) = hold("/around");
    let (outer, _) = hold("/outer");
    let joined = Hold::nested(&around, options());
    let transaction = attach(&outer);
    outer.keep(&joined);
    joined.start_joined_commit().unwrap();
    outer.start_commit().unwrap();
    assert!(!around.end(LostReason::Closed), "taken with a COMMIT on its way");
    transaction.commit_is_over();
    assert_eq!(around.state(), State::Ended(LostReason::Closed));
    around.release();
    assert_eq!(released.load(Ordering::SeqCst), 0, "free before the transaction has ended");
    drop(transaction);
    assert_eq!(released.load(Ordering::SeqCst), 1);
}

#[test]
fn g07_no_commit_starts_after_a_joined_hold_has_ended() {
    let (outer, _) = hold("/outer");
    let (joined, _) = hold("/joined");
    let _transaction = attach(&outer);
    outer.keep(&joined);
    joined.end(LostReason::NodeGone);
    assert_eq!(joined.start_joined_commit(), Err(LostReason::NodeGone));
    let loss: Vec<_> = outer.under_commit().iter().filter_map(|hold| hold.loss()).collect();
    assert_eq!(loss, [LostReason::NodeGone; 2]);
    assert_eq!(outer.error(LostReason::NodeGone).path(), Some(joined.path()));
}

#[cfg(feature = "zookeeper")]
mod cut_off {
    use std::time::Duration;

    use super::*;
    use crate::transaction::reconnected;

    fn down() -> Arc<Lease> {
        let lease = Lease::unlimited();
        lease.connected(false);
        lease
    }

    /// A transaction under a lock of one server, joined by a call that holds a lock of another
    /// server.
    struct Scene {
        background: Background,
        sessions: [Arc<Lease>; 2],
        holds: [Arc<Hold>; 2],
        _transaction: Attached,
    }

    impl Scene {
        fn set(sessions: [Arc<Lease>; 2], limits: [Option<Duration>; 2]) -> Self {
            let holds = [0, 1].map(|each| {
                let options = LockOptions { timeout: limits[each], ..options() };
                hold_of(sessions[each].clone(), &format!("/{each}"), options).0
            });
            let transaction = attach(&holds[0]);
            // The second lock stays in use, so its own limit keeps running.
            holds[0].keep(&Hold::nested(&holds[1], LockOptions { timeout: None, ..options() }));
            Self { background: Background::start().unwrap(), sessions, holds, _transaction: transaction }
        }

        async fn waits(&self) -> Result<(), LostReason> {
            match reconnected(&self.holds[0], &self.background).await {
                Ok(()) => Ok(()),
                Err(Error::Lost { reason, .. }) => Err(reason),
                Err(Error::Overrun { .. }) => Err(LostReason::Overrun),
                Err(error) => panic!("{error:?}"),
            }
        }
    }

    async fn is_pending(future: impl Future + Unpin) -> bool {
        tokio::time::timeout(3 * Duration::from_millis(5), future).await.is_err()
    }

    #[tokio::test]
    async fn g07_a_commit_waits_for_all_servers_that_it_needs() {
        for first in [0, 1] {
            let stage = Scene::set([down(), down()], [None, None]);
            let mut waits = Box::pin(stage.waits());
            assert!(is_pending(&mut waits).await);
            stage.sessions[first].connected(true);
            assert!(is_pending(&mut waits).await, "{first} is back, the other one is not");
            stage.sessions[1 - first].connected(true);
            assert_eq!(waits.await, Ok(()));
        }
    }

    #[tokio::test]
    async fn g07_a_commit_waits_no_longer_than_each_lock_is_held() {
        for lost in [0, 1] {
            for away in [0, 1] {
                let sessions = [0, 1].map(|each| if each == away { down() } else { Lease::unlimited() });
                let stage = Scene::set(sessions, [None, None]);
                let mut waits = Box::pin(stage.waits());
                assert!(is_pending(&mut waits).await);
                stage.holds[lost].end(LostReason::NodeGone);
                assert_eq!(waits.await, Err(LostReason::NodeGone), "{lost} is lost, {away} is away");
            }
        }
    }

    #[tokio::test]
    async fn g06_an_overrun_is_distinguished_from_an_unreachable_server() {
        for late in [0, 1] {
            let mut limit = Duration::from_millis(10);
            loop {
                let limits = [0, 1].map(|each| (each == late).then_some(limit));
                let stage = Scene::set([down(), down()], limits);
                let mut waits = Box::pin(stage.waits());
                if tokio::time::timeout(Duration::ZERO, &mut waits).await.is_err() {
                    assert_eq!(waits.await, Err(LostReason::Disconnected));
                    assert_eq!(stage.waits().await, Err(LostReason::Overrun), "it was late before the wait");
                    break;
                }
                // The lock timed out before the wait for the server had started, so repeat the test
                // with a longer timeout.
                limit *= 2;
                assert!(limit < Duration::from_mins(1), "it does not wait");
            }
        }
    }

    /// The inner call joined the outer transaction, which keeps the inner lock after its release.
    #[tokio::test]
    async fn g07_releasing_a_joined_lock_does_not_end_the_wait_for_the_server() {
        let stage = Scene::set([down(), down()], [None, None]);
        let mut waits = Box::pin(stage.waits());
        assert!(is_pending(&mut waits).await);
        stage.holds[1].release();
        assert!(is_pending(&mut waits).await);
        stage.sessions.iter().for_each(|session| session.connected(true));
        assert_eq!(waits.await, Ok(()));
    }
}
