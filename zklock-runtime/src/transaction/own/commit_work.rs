//! Accounts for `after_commit` work, so that zklock reports all work that it loses.
//!
//! Work is *owed* from the moment at which COMMIT is sent, until the work has run or the commit is known to
//! have failed. A transaction that ends before its COMMIT therefore loses nothing.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    observe::{SharedSpan, log},
    path::LockPath,
    sync::Mutex,
};

/// The work that the transactions of one `Locks` owe.
#[derive(Default)]
pub(crate) struct WorkLedger(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    last_id: u64,
    owed: BTreeMap<u64, (LockPath, SharedSpan, Commit)>,
    has_lost_work: bool,
}

/// How far the commit of a transaction with owed work has got.
#[derive(Clone, Copy)]
pub(super) enum Commit {
    Sent,
    Confirmed,
}

impl WorkLedger {
    /// Starts to track the work of a transaction that is about to commit. The result keeps `shutdown_delay`
    /// until it has recorded any loss, so `shutdown` cannot miss that loss.
    pub(crate) fn track(
        self: &Arc<Self>,
        path: LockPath,
        span: SharedSpan,
        shutdown_delay: Arc<()>,
    ) -> TrackedWork {
        let mut entries = self.0.lock();
        entries.last_id += 1;
        TrackedWork { ledger: self.clone(), id: entries.last_id, path, span, _shutdown_delay: shutdown_delay }
    }

    pub(crate) fn has_lost_work(&self) -> bool {
        self.0.lock().has_lost_work
    }

    /// Logs the work that the process would lose by exiting now. An exit need not drop that work.
    pub(crate) fn warn_of_unfinished_work(&self) {
        let owed = self.0.lock().owed.clone();
        for (path, span, _) in owed.values() {
            span.in_scope(|| {
                log!(warn: %path, transactions = owed.len(),
                    "the `Locks` was closed before all `after_commit` work had finished, and that work is lost \
                    if the process exits now; call `shutdown` with enough time to wait for it");
            });
        }
    }
}

/// Stands for the work of one transaction, and reports a loss if it is dropped while that work is owed.
pub(crate) struct TrackedWork {
    ledger: Arc<WorkLedger>,
    id: u64,
    path: LockPath,
    span: SharedSpan,
    _shutdown_delay: Arc<()>,
}

impl TrackedWork {
    pub(super) fn owe(&self, commit: Commit) {
        self.ledger.0.lock().owed.insert(self.id, (self.path.clone(), self.span.clone(), commit));
    }

    /// Records that the work has run, or that its transaction has not committed.
    pub(super) fn settle(&self) {
        self.ledger.0.lock().owed.remove(&self.id);
    }
}

impl Drop for TrackedWork {
    fn drop(&mut self) {
        let mut entries = self.ledger.0.lock();
        let Some((path, span, commit)) = entries.owed.remove(&self.id) else { return };
        entries.has_lost_work = true;
        drop(entries);

        let message = match commit {
            Commit::Sent => {
                "a transaction may have been committed, but its `after_commit` work was dropped, because \
                 zklock did not learn the outcome of the COMMIT; check the data, and do the work if the \
                 transaction was committed, unless a repeat of the call has done it"
            }
            Commit::Confirmed => {
                "a transaction was committed, but its `after_commit` work was dropped unfinished, because the \
                 Tokio runtime of the call has ended; do the missing work, and make such calls on a runtime \
                 that runs until `shutdown` returns (see docs/guides/integrations.md)"
            }
        };
        span.in_scope(|| log!(error: %path, "{message}"));
    }
}
