//! The events that a holder writes to its log, one per line.

use serde::{Deserialize, Serialize};

/// One line of a holder's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The time of the event, in nanoseconds of `CLOCK_BOOTTIME`, which all processes on a machine
    /// share.
    pub at: u64,
    /// The id of the operation, `<process>-<task>-<number>`, which is unique within a run.
    pub op: String,
    /// The kind of event and its details.
    #[serde(flatten)]
    pub what: What,
}

/// A step in the life of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum What {
    /// The operation is about to request a lock.
    Asked {
        /// The lock's path.
        path: String,
        /// Whether the lock is fair, which means that waiters are served in order of arrival.
        fair: bool,
        /// Whether the operation increments the counter in a transaction. Otherwise it only reads
        /// it.
        increments: bool,
    },
    /// The requested lock is not an ordinary mutex.
    As {
        /// The kind of lock.
        kind: LockKind,
    },
    /// The lock was granted.
    Granted {
        /// The ensemble id and the fencing token as `<ensemble>/<token>`. Within one ensemble,
        /// these strings sort in token order.
        token: String,
    },
    /// `Guard::is_held` returned `true` when it was called just after the event's time.
    Held,
    /// The operation inspected the lock's queue after its grant.
    Queue {
        /// The ids of the operations ahead of this one, where their queue entries contain an id.
        ahead: Vec<String>,
    },
    /// The operation read the counter under the lock, outside any zklock transaction.
    Read {
        /// The value of the counter.
        value: i64,
    },
    /// The operation's task is about to be cancelled.
    Leaving,
    /// The operation has finished, from its caller's point of view.
    End {
        /// The result that the caller received.
        outcome: Outcome,
        /// The error message, if any.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        detail: String,
    },
}

/// A kind of lock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LockKind {
    /// An exclusive lock, fair or unfair.
    #[default]
    Mutex,
    /// A read lock, which is shared with other readers.
    Read,
    /// A write lock. An operation without a transaction later downgrades it to a read lock.
    Write,
    /// One permit of a semaphore with the given number of permits.
    Permit(u32),
    /// An exclusive lock with a time to live, whose node outlives the session.
    Ttl,
}

impl LockKind {
    /// Returns how many locks of this kind may be held on one path at the same time.
    pub(crate) fn max_holders(self) -> usize {
        match self {
            Self::Read => usize::MAX,
            Self::Permit(permits) => permits as usize,
            Self::Mutex | Self::Write | Self::Ttl => 1,
        }
    }
}

/// The result of an operation, as its caller received it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The operation succeeded, and its transaction, if any, was committed.
    Ok,
    /// The body returned an error, so its transaction was rolled back.
    RolledBack,
    /// The body panicked.
    Panicked,
    /// The caller cancelled the operation.
    Cancelled,
    /// `Error::Busy`.
    Busy,
    /// `Error::Unavailable`.
    Unavailable,
    /// `Error::Overrun`.
    Overrun,
    /// `Error::Lost`.
    Lost,
    /// `Error::Fenced`.
    Fenced,
    /// `Error::ForeignFence`.
    ForeignFence,
    /// `Error::NotCommitted`.
    NotCommitted,
    /// `Error::TransactionEnded`. zklock has to assume that the body ended the transaction and may
    /// have committed some writes. The bodies in this test never do, so nothing was committed.
    TransactionEnded,
    /// `Error::CommitUnknown`.
    CommitUnknown,
    /// `Error::Database`, which occurs before the body runs.
    Database,
    /// `Error::Backend` or `Error::Closed`, which can occur when a server goes down.
    Backend,
    /// Any other error. No fault in this test should cause one.
    Unexpected,
}

impl Outcome {
    /// Returns whether this outcome claims that the transaction was committed, or `None` if the
    /// outcome leaves that open.
    pub(crate) fn committed(self) -> Option<bool> {
        match self {
            Self::Ok => Some(true),
            Self::CommitUnknown | Self::Cancelled => None,
            _ => Some(false),
        }
    }
}
