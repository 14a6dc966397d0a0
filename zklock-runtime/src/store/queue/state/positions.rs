//! Tracks the position of the first local waiter on each path, which decides when the process polls.

use super::{Entry, QueueState, Stage};
use crate::{
    background::clock::Tick,
    path::LockPath,
    store::queue::{
        poll::{self, Wait},
        position::Position,
        server::{Batch, Check, EntryAhead, PositionQuery},
    },
};

/// The maximum number of positions that one batch reads.
const MAX_POSITIONS: usize = 32;

impl<W, H, D> QueueState<W, H, D> {
    /// Describes each queue in which an entry waits for another process or for a transaction lock.
    pub(in crate::store::queue) fn waits(&self, now: Tick) -> impl Iterator<Item = Wait<'_>> {
        self.behind.iter().filter_map(move |path| {
            let local = self.paths.get(path)?;
            let entry = self.entries.get(local.waiting.first()?)?;

            Some(Wait {
                is_shared: entry.kind.is_shared(),
                since_move: now.since(local.last_move?),
                position: entry.position(),
            })
        })
    }

    /// Selects the entries among `checks` whose positions the same batch reads. A new entry is not
    /// among them, so a lock that is free costs no further statement.
    pub(crate) fn position_queries(&self, checks: &[Check], now: Tick) -> Vec<PositionQuery> {
        checks.iter().filter_map(|check| self.position_query(check, now)).take(MAX_POSITIONS).collect()
    }

    fn position_query(&self, check: &Check, now: Tick) -> Option<PositionQuery> {
        let (entry_id, entry) = self.first(&check.path)?;
        let Stage::Queued { ticket, ahead: Some(_), .. } = entry.stage else { return None };
        if entry_id != check.entry {
            return None;
        }

        if entry.position().is_some_and(|position| !poll::needs_position(position, now)) {
            return None;
        }
        Some(PositionQuery { path: check.path.clone(), entry: entry_id, kind: entry.kind, ticket })
    }

    /// Removes the checks of waiters that are far from their turns from a poll, if it reads their positions.
    /// A position costs a database a fraction of a status. `deadline` is the earliest end of a call's `wait`.
    pub(crate) fn skip_distant_checks(&self, batch: &mut Batch, now: Tick, deadline: Tick) {
        if !batch.joins.is_empty() || !batch.leaves.is_empty() {
            return;
        }

        for query in &batch.positions {
            // An empty `holder` means an entry without a session, which each further status helps to remove.
            if let Some(entry) = self.entries.get(&query.entry)
                && let Stage::Queued { holder, checked_at, position: Some(position), .. } = &entry.stage
                && position.processes_ahead > 0
                && !holder.is_empty()
                && !poll::needs_status(now.since(*checked_at), deadline.since(now))
            {
                batch.checks.retain(|check| check.entry != query.entry);
            }
        }
    }

    /// Stores the position of an entry, unless that entry has stopped waiting.
    pub(super) fn apply_position(&mut self, now: Tick, query: &PositionQuery, ahead: &[EntryAhead]) {
        let Some(entry) = self.entries.get_mut(&query.entry) else { return };
        let Stage::Queued { position, checked_at, .. } = &mut entry.stage else { return };

        let mut current = Position::new(query.kind, ahead, now);
        let mut has_moved = false;
        if let Some(earlier) = position {
            current = current.after(earlier);
            has_moved = current.reached_at != earlier.reached_at;
        }

        if current.is_at_front() && *checked_at < now {
            self.admitting.entry(query.path.clone()).or_insert(1);
        }
        *position = Some(Box::new(current));

        if has_moved {
            self.on_move(now, &query.path);
        }
    }

    /// Records that an entry has begun to wait on `path`, or has seen its queue move.
    pub(super) fn on_move(&mut self, now: Tick, path: &LockPath) {
        self.last_change = now;
        if let Some(local) = self.paths.get_mut(path) {
            local.last_move = Some(now);
        }
    }
}

impl<W, H> Entry<W, H> {
    fn position(&self) -> Option<&Position> {
        match &self.stage {
            Stage::Queued { position, .. } => position.as_deref(),
            Stage::Joining | Stage::Held { .. } => None,
        }
    }
}
