//! Child processes that compete for the same locks.

mod counting;
pub(crate) mod crowd;
pub(crate) mod transfers;
