//! The arguments and outcomes of zklock's database function, which does the work between BEGIN and
//! the body on PostgreSQL.

use super::records::Claimed;
use crate::transaction::{fence_row::Row, once_key::Once};

/// The fence row that the function writes, and the `once` record that is inserted after it.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "only PostgreSQL has the function"))]
pub struct Arguments<'a> {
    pub(crate) row: &'a Row,
    /// The name of the `zklock_once` table and the key to claim, if the call has `once`.
    pub(crate) once: Option<(&'a str, &'a Once)>,
}

/// The outcome of calling the function. Unless the function ran, the transaction must be rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Called {
    /// The function ran. For a call without `once`, `First` means that the fence row was advanced.
    Ran(Claimed),
    /// The fence row was not advanced. It may be missing, because the function cannot create it at
    /// REPEATABLE READ or SERIALIZABLE.
    HasSnapshot,
    /// The function no longer exists, or this role may not call it.
    Missing,
    /// The connection's search path has changed, so the function would not find the pool's tables.
    Elsewhere,
}
