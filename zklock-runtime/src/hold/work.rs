//! The transactions that a lock is kept for.

use std::{
    future::Future,
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use super::Hold;
use crate::error::Error;

/// The transaction that runs under a hold, to be ended by somebody who does not own its connection.
pub(crate) trait Stop: Send + Sync {
    /// Starts at once to end the transaction from outside; resolves when its end is confirmed. Safe to call more
    /// than once and after the transaction has ended by itself.
    fn stop(&self) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>;
}

/// Work that a lock is kept for, and that cannot be ended from outside.
pub(crate) struct Unstoppable;

impl Stop for Unstoppable {
    fn stop(&self) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send>> {
        Box::pin(std::future::ready(Ok(())))
    }
}

/// What goes on in transactions under a hold.
#[derive(Default)]
pub(super) struct Work {
    /// Those of this hold and of the holds nested in it, and those that their work is a part of: the lock outlasts each of
    /// them.
    pub(super) transactions: Vec<Open>,
    /// Holds whose work is a part of one of those transactions, and which it therefore keeps too.
    pub(super) joined: Vec<(u64, Arc<Hold>)>,
    pub(super) release_wanted: bool,
}

/// A transaction that a lock is kept for.
#[derive(Clone)]
pub(super) struct Open {
    id: u64,
    stop: Arc<dyn Stop>,
    /// The hold that it belongs to, where what was done under this one is only a part of it.
    pub(super) joined: Option<Weak<Hold>>,
}

impl Hold {
    /// Notes a transaction that runs under this hold: the lock is kept until the returned value is dropped, or
    /// until the grace time is over. The holds that this one is nested in keep theirs too.
    pub(crate) fn attach(self: &Arc<Self>, transaction: &Arc<dyn Stop>) -> Attached {
        static IDS: AtomicU64 = AtomicU64::new(1);
        let id = IDS.fetch_add(1, Ordering::Relaxed);
        for hold in std::iter::once(self).chain(self.outer()) {
            hold.slot().work().transactions.push(Open { id, stop: transaction.clone(), joined: None });
        }
        Attached { hold: self.clone(), id }
    }

    /// The work under `inner` has become a part of this hold's own transaction: its lock is kept until that has ended,
    /// whoever releases it.
    pub(crate) fn keep(self: &Arc<Self>, inner: &Arc<Self>) {
        // Its own is the first: what is nested in it began later.
        let Some(Open { id, stop, .. }) = self.slot().transactions().first().cloned() else { return };
        for hold in std::iter::once(inner).chain(inner.outer()) {
            let mut slot = hold.slot();
            if slot.transactions().iter().any(|open| open.id == id) {
                // It is nested in us, or in what we are nested in.
                continue;
            }
            let joined = Some(Arc::downgrade(self));
            slot.work().transactions.push(Open { id, stop: stop.clone(), joined });
            drop(slot);
            self.slot().work().joined.push((id, hold.clone()));
        }
    }

    /// What ends the transactions that run under this hold, if there are any.
    pub(crate) fn transaction(&self) -> Option<Arc<dyn Stop>> {
        let slot = self.slot();
        match slot.transactions() {
            [] => None,
            [one] => Some(one.stop.clone()),
            several => Some(Arc::new(StopAll(several.iter().map(|open| open.stop.clone()).collect()))),
        }
    }

    fn detach(self: &Arc<Self>, id: u64) {
        let (joined, going) = {
            let mut slot = self.slot();
            let Some(work) = &mut slot.work else { return };
            let joined = work.detach(id);
            let is_over = work.release_wanted && work.transactions.is_empty();
            (joined, is_over.then(|| slot.go()))
        };
        for (_, hold) in &joined {
            hold.detach(id);
        }
        if let Some(going) = going {
            // Those that are nested in it go on no longer.
            self.notify();
            self.let_go(going);
        }
    }
}

impl Work {
    /// Forgets a transaction, and gives those that had joined it.
    fn detach(&mut self, id: u64) -> Vec<(u64, Arc<Hold>)> {
        self.transactions.retain(|open| open.id != id);
        let (joined, others) = self.joined.drain(..).partition(|(each, _)| *each == id);
        self.joined = others;
        joined
    }
}

/// Keeps the lock while a transaction runs; dropped when its end is certain.
pub(crate) struct Attached {
    hold: Arc<Hold>,
    id: u64,
}

impl Attached {
    /// No answer to the COMMIT is waited for any longer. Only the lock is kept, and what runs around it can be stopped.
    pub(crate) fn commit_is_over(&self) {
        for hold in self.hold.under_commit() {
            hold.commit_is_over();
        }
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        self.commit_is_over();
        for hold in std::iter::once(&self.hold).chain(self.hold.outer()) {
            hold.detach(self.id);
        }
    }
}

/// Several transactions, ended side by side.
struct StopAll(Vec<Arc<dyn Stop>>);

impl Stop for StopAll {
    fn stop(&self) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send>> {
        // Each starts here, before any is waited for.
        let stops: Vec<_> = self.0.iter().map(|each| each.stop()).collect();
        Box::pin(async move {
            let mut outcome = Ok(());
            for stop in stops {
                outcome = outcome.and(stop.await);
            }
            outcome
        })
    }
}
