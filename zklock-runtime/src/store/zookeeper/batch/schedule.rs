//! Decides when to send a batch, and which writes go into it.

use std::collections::HashMap;

use super::{MANY, MOST_BYTES, MOST_FAILURES, MOST_WRITES, Next, PendingWrite, SENDERS, State, write::Write};

/// The priority of a write while other sessions wait for one of our deletes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    First,
    AsItCame,
    Left,
}

impl State {
    /// Returns whether to start another task that sends batches, and increments `senders` if so.
    /// `is_awaited` means that another session waits for the write that was just queued.
    pub(super) fn adds_sender(&mut self, is_awaited: bool) -> bool {
        let most = if is_awaited { SENDERS } else { self.most_senders() };
        let adds = !self.starting && !self.waiting.is_empty() && self.senders < most;
        if adds {
            self.starting = true;
            self.senders += 1;
        }
        adds
    }

    fn most_senders(&self) -> usize {
        if self.waiting.len() >= MANY { SENDERS } else { 1 }
    }

    /// Returns whether this sender should stop and leave the pending writes to the other senders.
    pub(super) fn is_one_too_many(&self) -> bool {
        self.senders > self.most_senders() && !self.waiting.iter().any(|pending| pending.write.is_awaited())
    }

    /// Decides whether to delay the pending deletes briefly, so that another write can share their
    /// request. If so, sets the `starting` flag, which keeps a write that arrives during the delay
    /// from starting a second sending task.
    pub(super) fn start_linger(&mut self) -> bool {
        if self.waiting.is_empty() || self.waiting.iter().any(|pending| pending.write.is_urgent()) {
            return false;
        }
        let is_worth_it = self.linger.is_worth_it();
        if is_worth_it {
            self.starting = true;
        } else {
            self.linger.passes();
        }
        is_worth_it
    }

    pub(super) fn take(&mut self) -> Next {
        let left = if self.has_left_some { Vec::new() } else { self.puts_awaited_first() };
        self.has_left_some = !left.is_empty();
        let mut next = Next::default();
        let (mut bytes, mut taken) = (0, 0);
        while let Some(pending) = self.waiting.front() {
            if !pending.is_wanted() {
                next.unwanted.extend(self.waiting.pop_front());
                continue;
            }
            bytes += pending.write.size();
            taken += 1;
            if taken > 1 && (bytes > MOST_BYTES || taken > MOST_WRITES) {
                break;
            }
            let Some(pending) = self.waiting.pop_front() else { break };
            let is_cautious = pending.is_risky && self.caution > 0;
            if is_cautious {
                self.caution -= 1;
            }
            let is_alone = pending.failures >= MOST_FAILURES || is_cautious;
            if is_alone { next.alone.push(pending) } else { next.together.push(pending) }
        }
        left.into_iter().rev().for_each(|pending| self.waiting.push_front(pending));
        self.last = next.together.len();
        next
    }

    /// Reorders the pending writes when another session waits for one of our deletes. Deletes in
    /// that lock's directory move to the front. Returns the creates that should wait for the next
    /// batch.
    ///
    /// If exactly one of our calls wants the same lock again, its create is postponed. Its node
    /// would queue behind the other session anyway, and would only delay the delete. If several of
    /// our calls want the lock, their creates stay in the batch. They then get consecutive sequence
    /// numbers, which lets them pass the lock to each other without a request.
    fn puts_awaited_first(&mut self) -> Vec<PendingWrite> {
        if self.waiting.len() < 2 {
            return Vec::new();
        }
        let awaited = self.waiting.iter().filter(|pending| pending.write.is_awaited());
        let mut comers: HashMap<&str, usize> =
            awaited.filter_map(|pending| pending.write.directory()).map(|directory| (directory, 0)).collect();
        if comers.is_empty() {
            return Vec::new();
        }
        let contenders = || self.waiting.iter().filter(|pending| !pending.write.is_delete());
        for directory in contenders().filter_map(|pending| pending.write.directory()) {
            comers.entry(directory).and_modify(|count| *count += 1);
        }
        let rank = |pending: &PendingWrite| match pending
            .write
            .directory()
            .and_then(|directory| comers.get(directory))
        {
            Some(_) if pending.write.is_delete() => Rank::First,
            Some(1) => Rank::Left,
            Some(_) | None => Rank::AsItCame,
        };
        let ranks: Vec<Rank> = self.waiting.iter().map(rank).collect();
        let mut all: Vec<_> = ranks.into_iter().zip(std::mem::take(&mut self.waiting)).collect();
        all.sort_by_key(|(rank, _)| *rank);
        let left = all.split_off(all.partition_point(|(rank, _)| *rank < Rank::Left));
        self.waiting = all.into_iter().map(|(_, pending)| pending).collect();
        left.into_iter().map(|(_, pending)| pending).collect()
    }
}

impl Write {
    fn is_delete(&self) -> bool {
        matches!(self, Self::Delete { .. } | Self::DeleteLast { .. })
    }

    pub(super) fn is_awaited(&self) -> bool {
        matches!(self, Self::Delete { is_awaited: true, .. })
    }

    /// Returns the lock directory in which this write creates or deletes a node.
    fn directory(&self) -> Option<&str> {
        match self {
            Self::Contender { directory, .. } | Self::DeleteLast { directory, .. } => Some(directory),
            Self::Delete { path, .. } => path.rsplit_once('/').map(|(directory, _)| directory),
            Self::Unfair { .. } => None,
        }
    }

    /// Returns whether a call in this process, or another session, waits for this write.
    pub(super) fn is_urgent(&self) -> bool {
        !self.is_delete() || self.is_awaited()
    }

    /// Estimates the bytes that this write adds to the request and the reply.
    fn size(&self) -> usize {
        100 + match self {
            Self::Contender { directory, prefix, tag, .. } => {
                2 * directory.len() + 2 * prefix.len() + tag.len()
            }
            Self::Unfair { path, tag, .. } => 3 * path.len() + tag.len(),
            Self::Delete { path, .. } => path.len(),
            Self::DeleteLast { path, directory } => path.len() + directory.len(),
        }
    }
}
