//! Calls that wait for each other (G10).

mod lists;
mod plain_locks;
#[cfg(feature = "_all-tests")]
mod processes;
#[cfg(feature = "_all-tests")]
mod queued_transactions;
