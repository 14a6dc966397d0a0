//! The phases of a call, its create request, its hold and its delete.

use super::server::{Name, Zxid};

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Contender {
    /// Distinguishes the UUIDs of this contender's attempts.
    pub(super) attempt: u8,
    pub(super) phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Phase {
    /// The contender is about to start an attempt with a new UUID.
    Idle,
    /// A create request is in progress. It continues even if the call is cancelled.
    Birth {
        step: Birth,
        cancelled: bool,
    },
    Queue {
        own: Own,
        turn: WaiterStep,
    },
    /// The lock was granted and not yet released. It counts as held only while the lease is valid.
    Held(Own),
    /// The lock was lost with its session or its node, and the body has not stopped yet.
    Ended(Own),
    Done,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Birth {
    /// The request was sent but not yet executed. `found` means that it also creates the directory.
    Ask { found: bool },
    /// The node was created, and the reply is in flight. `alone` means that the directory had no
    /// other children.
    Made { own: Own, alone: bool },
    /// The reply was lost, so the contender syncs, lists the directory and checks the node's owner.
    Find,
}

/// A waiting contender's next step.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum WaiterStep {
    /// List the directory, after a `sync` if the last listing omitted our node.
    Look { synced: bool },
    /// Read which transactions created the nodes.
    Transactions,
    /// A reply in flight says that we are first.
    First,
    /// A reply in flight names our predecessor. `next` means that the predecessor is first.
    Behind { before: Name, next: bool },
    /// A reply in flight says that our node is missing.
    Missing,
    /// Set a watch on the predecessor's node.
    Watch { before: Name, next: bool },
    /// Wait for the watch. It is not `armed` if the node was already gone and the contender ignored
    /// that.
    Waits { before: Name, next: bool, armed: bool },
    /// An event in flight says that the only node ahead of ours was deleted.
    Next,
    /// Wait in memory for a predecessor in this process.
    Memory { before: Name },
    /// It is our turn, but the session's lease is not valid.
    Unconfirmed,
}

/// A contender's own node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Own {
    pub(super) name: Name,
    pub(super) czxid: Zxid,
    /// The transaction that created the node's directory.
    pub(super) directory: Zxid,
    /// The directory had no other children when we last saw it.
    pub(super) alone: bool,
}

/// A pending delete.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Job {
    pub(super) client: u8,
    pub(super) name: Name,
    /// Delete the directory too, if it is left empty.
    pub(super) with_directory: bool,
}

impl Contender {
    pub(super) fn new() -> Self {
        Self { attempt: 0, phase: Phase::Idle }
    }

    pub(super) fn has_started(&self) -> bool {
        self.phase != Phase::Idle || self.attempt > 0
    }

    /// Returns the contender's node, if the contender knows of it and is waiting or holding.
    pub(super) fn own(&self) -> Option<Own> {
        match self.phase {
            Phase::Queue { own, .. } | Phase::Held(own) => Some(own),
            Phase::Idle | Phase::Birth { .. } | Phase::Ended(_) | Phase::Done => None,
        }
    }

    /// Starts a new attempt with a new UUID.
    pub(super) fn restart(&mut self) {
        *self = Self { attempt: self.attempt + 1, phase: Phase::Idle };
    }

    pub(super) fn each_zxid(&mut self, f: &mut impl FnMut(&mut Zxid)) {
        match &mut self.phase {
            Phase::Birth { step: Birth::Made { own, .. }, .. }
            | Phase::Queue { own, .. }
            | Phase::Held(own)
            | Phase::Ended(own) => {
                f(&mut own.czxid);
                f(&mut own.directory);
            }
            Phase::Idle | Phase::Birth { .. } | Phase::Done => {}
        }
    }
}
