//! Fast paths and background work change nothing that a body or a caller can see.
#![allow(clippy::unwrap_used)]

mod commit_proof;
mod equal_results;
#[cfg(unix)]
mod frozen;
mod routes;
mod start_time;

use std::time::Duration;

use zklock::{Locks, LocksBuilder};

type Outcome<T = ()> = anyhow::Result<T>;

/// The deadline for an event that normally takes a few seconds at most.
const PATIENCE: Duration = Duration::from_mins(1);

/// Returns a builder whose time limits a slow machine does not reach.
fn patient(url: &str) -> LocksBuilder {
    Locks::builder(url).session_timeout(PATIENCE).default_timeout(PATIENCE).default_wait(PATIENCE)
}
