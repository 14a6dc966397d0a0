//! Tests of ZooKeeper: its settings and ensemble ids, and its read-write locks, semaphores and TTL
//! locks, under faults and together with Apache Curator.

mod curator;
mod detach;
mod faults;
mod id_copy;
mod queue;
mod release;
pub(crate) mod scene;
mod settings;
mod ttl;
mod ttl_faults;
mod two_ids;
