//! The values of BEGIN, and of the step between BEGIN and the body of a call's own transaction.

use std::time::Duration;

use super::records::Claimed;
use crate::transaction::{fence_row::Row, once_key::Once, spec::Isolation};

/// The settings that BEGIN applies to a transaction.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The time until the lock times out, or `None` if it has no timeout.
    pub(crate) remaining: Option<Duration>,
    /// The extra time after the lock's timeout in which zklock rolls the transaction back.
    pub(crate) grace: Duration,
    pub(crate) isolation: Option<Isolation>,
    /// Whether the next statement advances a fence row.
    pub(crate) fenced: bool,
    /// Whether the call has a read lock and no `once` key, so that its transaction may well be a long read.
    pub(crate) may_only_read: bool,
    /// Whether the next statement calls zklock's database function, and then sets the savepoint.
    pub(crate) calls_function: bool,
    /// How long to wait for the transaction that has locked the fence row, if less than `remaining`.
    pub(crate) row_wait: Option<Duration>,
}

impl Limits {
    /// Returns the time until the lock times out, in milliseconds, for use as a timeout in the
    /// database. The value is rounded up so that zklock's own timeout, which gives a clearer error,
    /// fires first.
    pub(crate) fn millis(&self) -> Option<u64> {
        self.remaining.map(rounded_up)
    }

    /// Returns the time until the lock times out plus the grace period, in milliseconds. This is
    /// the value for database timeouts that close the connection. They must fire after zklock's own
    /// rollback, because a rollback cannot be confirmed on a closed connection.
    pub(crate) fn last_millis(&self) -> Option<u64> {
        self.remaining.map(|remaining| rounded_up(remaining.saturating_add(self.grace)))
    }
}

fn rounded_up(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).saturating_add(1)
}

/// The work of [`Driver::enter`](super::Driver::enter). Without rows and without a key, that method only finds out
/// where the connection leads.
#[derive(Clone, Copy, Debug, Default)]
pub struct Entry<'a> {
    /// The fence rows of the call. The step advances only the first one.
    pub(crate) rows: &'a [&'a Row],
    /// The name of the `zklock_once` table and the key to claim, if the call has `once`.
    pub(crate) once: Option<(&'a str, &'a Once)>,
    /// The value of `Limits::calls_function` at BEGIN.
    pub(crate) calls_function: bool,
}

/// The outcome of [`Driver::enter`](super::Driver::enter). After each outcome but `Ran`, the transaction must begin
/// again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entered {
    /// The statements ran. For a call without `once`, `First` means that the body may run.
    Ran(Claimed),
    /// The snapshot is older than a database lock that the statements have taken. The next BEGIN takes that lock
    /// first.
    OldSnapshot,
    /// The fence row was not advanced. It may be missing, because zklock's function cannot create it at
    /// REPEATABLE READ or SERIALIZABLE.
    HasSnapshot,
    /// zklock's function no longer exists, or this role may not call it.
    Missing,
    /// The connection's search path has changed, so zklock's function would not find the pool's tables.
    Elsewhere,
}

/// What the server has reported about a call's own transaction.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the fields record independent facts")]
pub struct ServerFacts {
    /// A text that is equal for two transactions only if they run in one database. It is `None` until the server
    /// has reported that.
    pub(crate) database: Option<String>,
    /// The transaction's isolation level, or `None` until the server has reported it.
    pub(crate) level: Option<Isolation>,
    /// Whether the connection accepts no writes. Only an unfenced transaction asks for this.
    pub(crate) is_read_only: bool,
    /// Whether a cluster can roll the transaction back between any two statements.
    pub(crate) is_on_cluster: bool,
    /// Whether COMMIT waits for the synchronous replicas, if the server has any.
    pub(crate) may_wait_for_replicas: bool,
    /// Whether an abort has found the transaction open and has rolled it back. If so, none of its writes were
    /// committed, even if its own connection could not confirm the rollback.
    pub(crate) is_undone: bool,
}
