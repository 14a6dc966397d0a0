//! Tests of ZooKeeper: its nodes, settings and ensemble ids, its TTL locks, and Apache Curator.

mod curator;
mod id_copy;
mod queue;
mod settings;
mod ttl;
mod two_ids;
