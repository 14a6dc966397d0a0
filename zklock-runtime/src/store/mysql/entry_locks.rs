//! Keeps a named lock for each queue entry of this process, so that the waiter behind the entry can
//! [listen](super::listeners) for its removal.
//!
//! The lock connection takes an *entry lock* before it commits the entry, and releases it after it has
//! committed the removal. No grant depends on these locks. If one is missing, the waiter polls.

use std::collections::BTreeMap;

use sha2::{Digest, Sha256};
use uuid::Uuid;

use super::statements::{ENTRIES, Hex, NOTHING, RELEASE_ALL, deciding};
use crate::{
    path::LockPath,
    store::{
        queue::server::{Batch, Join, Reply},
        sql::text::numbers,
    },
    token::Ensemble,
};

/// The most entry locks of one connection. The server searches a list of the connection's named locks
/// whenever a statement opens a table.
const MAX_LOCKS: usize = 128;

/// The entry locks that one connection may hold. After an error, it holds fewer than are listed here.
#[derive(Default)]
pub(super) struct EntryLocks {
    /// The name of each lock, by the id of its entry.
    names: BTreeMap<i64, String>,
    /// The locks whose entries another process has removed. The next batch releases them.
    obsolete: Vec<String>,
}

impl EntryLocks {
    pub(super) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Returns the statement that takes the locks of the new entries in `batch`. It never waits.
    pub(super) fn take(&self, session: Uuid, ensemble: Ensemble, batch: &Batch) -> String {
        let entries: Vec<_> = self.locked_joins(batch).map(|join| join.entry).collect();
        if entries.is_empty() {
            return String::new();
        }

        format!(
            "SELECT {NOTHING}, GET_LOCK(CONCAT('zklock:', LEFT(SHA2(CONCAT({}, path), 256), 32), ':', ticket), 0) \
             FROM {ENTRIES} WHERE session = {} AND place IN ({}); ",
            Hex(&ensemble.to_bytes()),
            Hex(session.as_bytes()),
            numbers(&entries)
        )
    }

    /// Returns the statement that follows the COMMIT of `batch`, if one is needed. It releases all named
    /// locks, except those of the entries that stay in their queues.
    pub(super) fn release(&self, ensemble: Ensemble, batch: &Batch) -> String {
        let keeps_none = self.locked_joins(batch).next().is_none()
            && self.names.keys().all(|entry| batch.leaves.contains(entry));
        if keeps_none {
            return RELEASE_ALL.to_owned();
        }

        let ensemble = ensemble.to_bytes();
        let paths = batch.checked().map(|(_, path)| path);
        let deciding_locks: Vec<_> =
            paths.map(|path| deciding(&Hex(&ensemble), &Hex(path.as_str().as_bytes()))).collect();

        // The server counts how often a connection has taken a lock, which is at most once for each status.
        // These locks go first, because the waiters that the entry locks wake need them.
        let mut calls: Vec<_> = deciding_locks.iter().map(|name| format!("RELEASE_LOCK({name})")).collect();
        let left = batch.leaves.iter().filter_map(|entry| self.names.get(entry));
        calls.extend(left.chain(&self.obsolete).map(|name| format!("RELEASE_LOCK('{name}')")));

        // SQL does not promise that an expression is evaluated only once. A `deciding` lock that remained
        // would block its path for all other processes, so give up the entry locks in that case.
        for name in &deciding_locks {
            calls.push(format!("IF(IS_USED_LOCK({name}) = CONNECTION_ID(), RELEASE_ALL_LOCKS(), 0)"));
        }

        if calls.is_empty() { String::new() } else { format!("DO {}", calls.join(", ")) }
    }

    /// Records the locks that `batch` has taken and released.
    pub(super) fn on_reply(&mut self, ensemble: Ensemble, batch: &Batch, reply: &Reply) {
        let joins: Vec<_> = self.locked_joins(batch).collect();

        self.obsolete.clear();
        for entry in &batch.leaves {
            self.names.remove(entry);
        }
        for join in joins {
            if let Some(status) = reply.statuses.iter().find(|status| status.entry == join.entry) {
                self.names.insert(join.entry, name(ensemble, &join.path, status.ticket));
            }
        }

        // No batch removes an entry that was lost, for example with an expired session.
        if let Some(page) = &batch.reconcile {
            let lost = self.names.extract_if(..=page.until, |entry, _| !reply.entries.contains(entry));
            self.obsolete.extend(lost.map(|(_, name)| name));
        }
    }

    /// Selects the new entries that get a lock. A try gets none, because it is usually removed at once.
    fn locked_joins<'a>(&self, batch: &'a Batch) -> impl Iterator<Item = &'a Join> + use<'a> {
        batch.joins.iter().filter(|join| !join.is_try).take(MAX_LOCKS.saturating_sub(self.names.len()))
    }
}

/// Returns the name of an entry's lock, which [`EntryLocks::take`] computes in SQL. The name includes the
/// lock store's id, because all databases of a server share one namespace.
pub(super) fn name(ensemble: Ensemble, path: &LockPath, ticket: i64) -> String {
    let hash = Sha256::new().chain_update(ensemble.to_bytes()).chain_update(path.as_str()).finalize();
    format!("zklock:{:.32}:{ticket}", hex::encode(hash))
}
