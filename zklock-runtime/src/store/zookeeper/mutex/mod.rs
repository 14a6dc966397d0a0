//! Exclusive locks, which come in a [`fair`] and an [`unfair`] form.
//!
//! Both forms batch their writes, and hand the lock from one call of this process to the next
//! without a round trip. Every grant checks the session's lease first, which keeps G1 (one holder).

pub(super) mod fair;
mod signal;
pub(super) mod unfair;
