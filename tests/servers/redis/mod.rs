//! Tests of Redis behind Sentinel, as a Cluster, with a prefix and on a Unix socket.

mod addresses;
mod cluster;
mod errors;
mod job_records;
mod load;
mod quirks;
mod sentinel;
mod single_server;
mod waiting_period;

use zklock_fixtures::redis::{FAILOVER, at, check_error, expect_error, lock_once, patient};

/// The commands that the manual tells users to grant.
const COMMANDS: &str = "+@hash +@sortedset +@pubsub +@scripting +@connection +info +time";
