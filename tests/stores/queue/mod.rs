//! Tests of the queue engine through restores, outages and dead processes, on the stores that share
//! it.
#![allow(clippy::unwrap_used)]

#[path = "../support/mod.rs"]
mod support;

mod features;
mod grants;
mod idle;
mod isolation;
#[path = "../calls/log.rs"]
mod log;
mod outage;
mod redis;
mod restore;
mod scale;
mod store;
mod stuck;
mod timeouts;
