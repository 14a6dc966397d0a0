//! Locks on a ZooKeeper ensemble.
//!
//! A `Locks` has one [`session`] for all of its locks, and opens more ([`sessions`]) only when it
//! has very many. An acquire is a [`call`], which runs as a task on the I/O thread. There are
//! three protocols:
//!
//! - [`mutex`]: a fair lock is a directory of sequential nodes, and an unfair lock is a single
//!   node. Writes are sent in a [`batch`], and the lock is handed over in memory within a process.
//! - [`shared`]: read-write locks and semaphores use a simpler recipe, without batching.
//! - [`ttl`]: locks with a TTL use that recipe with nodes that outlive the session.
//!
//! Every node that we create is owned by a value that deletes it on drop ([`nodes`]). Only the record
//! of a [`job`] stays, and so do the nodes with the ensemble id. The store keeps G1 (one holder),
//! G5 (every exit releases), G7 (loss), G8 (no orphan) and G9 (FIFO). The tests in
//! `model` explore every state of the fair queue.
//!
//! Some of these modules import each other, because a handover on the releasing thread needs a
//! cycle: a session owns its queues, the queues own the claims of the waiting calls and their nodes,
//! and each node keeps its session.
//!
//! # Assumption
//!
//! All servers of an ensemble must have the same `minSessionTimeout`, `maxSessionTimeout` and
//! `tickTime`. Each connection negotiates the session timeout again, but the lease is computed
//! from the first result. A later server with a lower maximum would expire a session whose
//! locks still count as held.

mod acl;
mod address;
mod admin;
mod batch;
mod call;
mod config;
#[cfg(feature = "sqlx")]
mod dry_run;
pub(crate) mod errors;
mod inspect;
mod job;
#[cfg(test)]
mod model;
mod mutex;
mod nodes;
mod session;
mod sessions;
mod shared;
mod store;
// Clippy recognizes test code only by a plain `cfg(test)`.
#[cfg(test)]
#[cfg(feature = "_all-tests")]
mod tests;
mod ttl;

use std::time::Duration;

pub use self::config::Acl;
pub(crate) use self::{
    address::Address, admin::ZooKeeperAdmin, config::Config, mutex::unfair::time_slice::Limit,
    session::known_servers::Known, sessions::Sessions,
};
use crate::backoff::Backoff;

/// The pauses before a request whose reply was lost is sent again.
const REQUEST_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
