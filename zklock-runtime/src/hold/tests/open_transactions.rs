//! A hold keeps other callers out while a transaction is open under it.

use super::*;
use crate::Locks;

#[test]
fn g04_a_released_lock_is_kept_until_its_last_transaction_has_ended() {
    let (hold, released) = hold("/a");
    let first = attach(&hold);
    let second = attach(&Hold::nested(&hold, options()));
    hold.release();

    drop(first);
    assert_eq!(released.load(Ordering::SeqCst), 0, "the lock is free beside an open transaction");

    drop(second);
    assert_eq!(released.load(Ordering::SeqCst), 1);
}

#[test]
fn g06_all_transactions_of_a_lock_are_aborted_although_the_first_abort_hangs() {
    let (hold, _) = hold("/a");
    let transactions = [(); 2].map(|()| Arc::new(Hanging(AtomicUsize::new(0))));
    let _attached = transactions.clone().map(|each| hold.attach(&(each as Arc<dyn Stop>)));

    let _abort = hold.transaction().unwrap().stop();
    assert_eq!(transactions.map(|each| each.0.load(Ordering::SeqCst)), [1, 1]);
}

#[tokio::test]
async fn g04_a_downgrade_admits_no_reader_while_a_transaction_is_open() {
    let locks = Locks::memory();
    let writer = locks.write("/a").timeout(None).acquire().await.unwrap();
    let transaction = attach(writer.hold());

    let error = writer.downgrade().await.unwrap_err();
    assert!(matches!(error, Error::Config { .. }), "{error:?}");
    assert!(locks.read("/a").try_acquire().await.unwrap().is_none());

    drop(transaction);
    assert!(locks.read("/a").try_acquire().await.unwrap().is_some());
}

#[cfg(feature = "postgres")]
#[test]
fn g01_a_reentrant_call_forbids_the_handover_of_the_outer_grant() {
    /// A contender that counts how often its handover is forbidden.
    struct Entry(Arc<AtomicUsize>);

    impl Contender for Entry {
        fn release(self: Box<Self>, _: Done) {}

        fn forbid_handover(&mut self) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    let (outer, _) = hold("/a");
    let forbidden = Arc::new(AtomicUsize::new(0));
    outer.slot.lock().entry = Some(StoreEntry::Contender(Box::new(Entry(forbidden.clone()))));

    Hold::nested(&outer, options()).forbid_handover();
    assert_eq!(forbidden.load(Ordering::SeqCst), 1);
}
