//! Decides when to send a batch, and which writes go into it.

use super::{MANY, MOST_BYTES, MOST_FAILURES, MOST_WRITES, Next, SENDERS, State, write::Write};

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

    /// Takes the writes of the next batch. Each new node adds `acl_size` bytes to the request.
    pub(super) fn take(&mut self, acl_size: usize) -> Next {
        let mut next = Next::default();
        let mut bytes = 0;
        let mut taken = 0;
        while let Some(pending) = self.waiting.front() {
            if !pending.is_wanted() {
                next.unwanted.extend(self.waiting.pop_front());
                continue;
            }

            bytes += pending.write.size(acl_size);
            taken += 1;
            // The first write is always taken, or an oversized write would block the queue forever.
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

        self.last = next.together.len();
        next
    }
}

impl Write {
    fn is_delete(&self) -> bool {
        matches!(self, Self::Delete { .. } | Self::DeleteLast { .. })
    }

    pub(super) fn is_awaited(&self) -> bool {
        matches!(self, Self::Delete { is_awaited: true, .. })
    }

    /// Returns whether a call in this process, or another session, waits for this write.
    pub(super) fn is_urgent(&self) -> bool {
        !self.is_delete() || self.is_awaited()
    }

    /// Estimates the bytes that this write adds to the request and the reply.
    fn size(&self, acl_size: usize) -> usize {
        100 + match self {
            Self::Contender { directory, prefix, tag, .. } => {
                2 * directory.len() + 2 * prefix.len() + tag.len() + 2 * acl_size
            }
            Self::Unfair { path, tag, .. } => 3 * path.len() + tag.len() + acl_size,
            Self::Delete { path, .. } => path.len(),
            Self::DeleteLast { path, directory } => path.len() + directory.len(),
        }
    }
}
