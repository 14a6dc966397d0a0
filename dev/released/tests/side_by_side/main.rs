//! Runs released and current code side by side. The tests check that the versions exclude each
//! other, and that each version continues from the data that the other has stored.
//!
//! `versions` puts the releases behind common traits, so each test is written
//! once and runs with the versions in either role. Every `Locks` has its own session, so two of
//! them behave like two processes. `counting` and `contention` start real child processes.
//!
//! 6e8f078 supports only mutexes, on ZooKeeper and in memory. `contention`, `every_store` and
//! `ttl` cover what the later releases added.
//!
//! Without the feature `all-releases`, only the last release is linked. The data of the older releases
//! then comes from the committed files that `dump` restores.

#![cfg_attr(not(feature = "all-releases"), allow(dead_code, reason = "some helpers serve older releases"))]
// The released attributes cause this warning if the value of `crate` comes from another macro.
#![allow(unused_imports)]

#[macro_use]
mod releases;

#[path = "../../../../target/released/ce526ce/dev/fixtures/src/child.rs"]
#[allow(dead_code, reason = "these tests use only a part of the module")]
mod child;
mod contention;
mod counting;
mod dump;
mod every_store;
#[cfg(feature = "all-releases")]
mod exclusion;
mod formats;
mod function;
#[cfg(feature = "all-releases")]
mod kinds;
mod roles;
#[path = "../../../../target/released/ce526ce/dev/fixtures/src/size.rs"]
mod size;
mod slow_commits;
mod stored;
mod support;
mod ttl;
mod until_commit;
mod versions;

// `child` imports these from the root of its crate.
use support::{Outcome, SOON};
