//! Connections, and what is known about their database.
//!
//! `databases` has the pools and the `test_transaction`s that are installed in a `Locks`. `state`
//! has what the `Locks` has learned about each pool, such as where its `tables` are, whether it
//! reaches the `lock_tables`, which fence rows exist (`known_rows`), and whether the lock store may write
//! them (`owners`). `create_table` creates a missing table, unless it would be a `second_table`.
//! A second function with one `once` name is refused by `declared_names` when the program connects, or else by
//! `once_names` when it is called. `once_tables` remembers where keys are stored.
//!
//! `call_queue` parks a call before its lock while the pool has no connection in sight. `acquire` then takes the
//! connection for the call's own transaction, which `early` may have requested before the grant.
//! `second_connection` and `maintenance` borrow connections for zklock's other statements. A `request` to the pool
//! can be abandoned safely.

mod acquire;
mod availability;
pub(crate) mod call_queue;
pub(super) mod create_table;
pub(super) mod databases;
pub(super) mod declared_names;
pub(crate) mod early;
pub(crate) mod idle_limit;
mod known_rows;
mod lock_tables;
pub(super) mod maintenance;
mod once_names;
pub(super) mod once_tables;
pub(super) mod owners;
mod request;
pub(super) mod run_to_completion;
pub(crate) mod second_connection;
#[cfg(feature = "postgres")]
mod second_table;
pub(super) mod state;
pub(super) mod tables;
pub(super) mod test_transaction;
pub(super) mod watched_task;
pub(super) mod writer_queue;

pub(crate) use self::{
    acquire::{NEGLIGIBLE_WAIT, Shortage},
    request::{Checkout, acquire, has_room},
};
