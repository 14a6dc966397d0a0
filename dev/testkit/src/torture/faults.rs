//! The fault injectors, of which two run concurrently.
//!
//! One targets the lock store and its network: `tables`, or `zookeeper` with `silence` and `operator`.
//! The other targets the `holders`, the database and the network between them. Each injector draws
//! from a shuffled deck, so a run of a few minutes includes every kind of fault. With `--operations`,
//! a third injector restores, empties and write-protects the lock store, or fails it over
//! (`operations`). `stalls` records the pauses that the machine itself causes.

mod duration;
pub(super) mod holders;
pub(super) mod operations;
mod operator;
mod silence;
pub(super) mod stalls;
pub(super) mod tables;
pub(super) mod zookeeper;
