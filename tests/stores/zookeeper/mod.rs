//! Tests of read-write locks, semaphores and TTL locks on ZooKeeper, under faults and together with
//! Apache Curator.

#[path = "../processes/child.rs"]
#[allow(dead_code, reason = "a part of it is used here")]
mod child;
#[path = "../support/mod.rs"]
mod support;

mod curator;
mod detach;
mod faults;
mod queue;
mod roles;
mod scene;
mod ttl;
mod ttl_faults;
