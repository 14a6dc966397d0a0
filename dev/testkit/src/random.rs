use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};

/// Returns a random number that other threads and processes are very unlikely to get too, because
/// the standard library seeds `RandomState` from the operating system. Use it for names and ports,
/// not for secrets.
pub(crate) fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}
