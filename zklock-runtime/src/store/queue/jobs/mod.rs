//! Reads and writes the records of jobs on the servers of the queue engine.
//!
//! - `server` is the round trip that each server implements.
//! - `requests` queues the requests of the calls, and repeats them during an outage.
//! - `worker` sends them one at a time, normally on a second connection.
//! - `repair` writes back the records that a server has forgotten.

mod repair;
pub(super) mod requests;
pub(super) mod server;
pub(super) mod worker;

pub(crate) use self::server::{Exchange, JobServer, Stored};
