//! Tests of the queue engine through restores, outages and dead processes, on the stores that share
//! it.
#![allow(clippy::unwrap_used)]

mod features;
mod grants;
mod holding_back;
mod idle;
mod isolation;
mod lists;
mod locked_rows;
mod outage;
mod positions;
mod redis;
mod restore;
mod revival;
mod scale;
pub(crate) mod store;
mod stuck;
mod timeouts;
mod wakeups;
