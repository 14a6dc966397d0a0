//! Tests against real ZooKeeper servers.
//!
//! They cover G1, G5, G7, G8, G9 and G13 below the public API. `support` wraps the store in a
//! `Peer`, which stands for one process, and the testkit's proxy injects the faults.

mod basics;
mod cancel;
mod ensemble;
mod faults;
mod footprint;
mod load;
mod neighbours;
mod passing;
mod reach;
mod rights;
mod sessions;
mod support;
mod weight;
mod wrap;
