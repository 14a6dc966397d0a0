//! An effect that a call has once: a record of the key commits together with what the body writes, and keeps the answer for
//! those who ask again.
//!
//! The key is claimed by an insert, after the fence row and before the body. Who asks for a key that is being worked on waits
//! for that transaction, in the database: no common lock is needed for it.

mod answer;
mod clean;
mod key;
mod null;
mod record;
mod running;

pub use self::{
    answer::Replay,
    key::{Once, OnceSpec},
};
pub(crate) use self::{
    answer::{NOTHING, keep, replay},
    clean::clean_up_soon,
    null::Unkept,
    record::{Claim, Claimed, Ending, Record, Records, State, claim, no_table},
};

/// So many old records are deleted at a time.
pub(super) const BATCH: u64 = 1000;
