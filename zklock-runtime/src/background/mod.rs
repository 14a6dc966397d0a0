//! The background thread of a `Locks`, its timers and its clock.
//!
//! Each `Locks` owns one [`thread`] with a small Tokio runtime. Heartbeats and the reaper run
//! there, so they continue when a body blocks the user's runtime (G1, G6). The [`timers`] of that
//! thread bound every wait, whichever runtime polls the caller (G13). The [`clock`] is monotonic
//! and counts time spent in suspend. `blocking` keeps ZooKeeper's name lookups off that thread.

#[cfg(feature = "zookeeper")]
pub(crate) mod blocking;
pub(crate) mod clock;
pub(crate) mod thread;
pub(crate) mod timers;
