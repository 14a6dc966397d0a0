use zklock::{Locks, LocksBuilder};

use crate::PATIENCE;

/// Returns a builder with no default limit on holding or waiting.
pub fn patient(url: &str) -> LocksBuilder {
    Locks::builder(url).identity("a tester").default_timeout(None).default_wait(None)
}

/// Returns a builder whose time limits a slow machine does not reach.
pub fn with_long_limits(url: &str) -> LocksBuilder {
    Locks::builder(url).session_timeout(PATIENCE).default_timeout(PATIENCE).default_wait(PATIENCE)
}
