//! Tests against real ZooKeeper servers.
//!
//! They cover G1, G5, G7, G8, G9 and G13 below the public API. `support` wraps the store in a
//! `Peer`, which stands for one process, and the testkit's proxy injects the faults.

mod basics;
mod cancel;
mod deleted_nodes;
mod disconnects;
mod ensemble;
mod footprint;
mod foreign_nodes;
mod handover;
mod handover_log;
mod heartbeats;
mod leases;
mod load;
mod lost_messages;
mod markers;
mod overflow;
mod permissions;
mod reconnects;
mod scene;
mod session_swap;
mod sessions;
mod support;
mod time_slices;
mod tokens;
mod ttl;
mod unreachable;
mod weight;
