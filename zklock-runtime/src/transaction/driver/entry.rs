//! The step between BEGIN and the body of a call's own transaction.

use super::records::Claimed;
use crate::transaction::{fence_row::Row, once_key::Once};

/// The work of [`Driver::enter`](super::Driver::enter). Without rows and without a key, that method only finds out
/// where the connection leads.
#[derive(Clone, Copy, Debug, Default)]
#[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "only PostgreSQL has the function"))]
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
pub struct Facts {
    /// A text that is equal for two transactions only if they run in one database. It is `None` until the server
    /// has reported that.
    pub(crate) database: Option<String>,
    /// Whether the transaction runs above READ COMMITTED.
    pub(crate) has_snapshot: bool,
    /// Whether the connection accepts no writes. Only an unfenced transaction asks for this.
    pub(crate) is_read_only: bool,
    /// Whether a cluster can roll the transaction back between any two statements. Such a transaction has suspended
    /// `autocommit` from its start.
    pub(crate) is_on_cluster: bool,
    /// Whether COMMIT waits for the synchronous replicas, if the server has any.
    pub(crate) may_wait_for_replicas: bool,
    /// Whether an abort has found the transaction open and has rolled it back. If so, none of its writes were
    /// committed, even if its own connection could not confirm the rollback.
    pub(crate) is_undone: bool,
}
