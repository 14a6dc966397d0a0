//! Unique ids for attempts to acquire a lock.

use std::sync::{
    LazyLock,
    atomic::{AtomicU64, Ordering},
};

use uuid::Uuid;

/// The distance of the next id from the first one.
static COUNT: AtomicU64 = AtomicU64::new(0);

/// Returns a new, globally unique attempt id.
///
/// The process draws one random UUID and counts up from it. Drawing each id at random would need a
/// system call, which is a significant part of the cost of acquiring a lock.
pub(crate) fn attempt() -> Uuid {
    // An id only has to be unique, so all stores of the process share one random start and one counter.
    static FIRST: LazyLock<(u64, u64)> = LazyLock::new(|| Uuid::new_v4().as_u64_pair());
    let (high, low) = *FIRST;
    // Keep the two highest bits of the lower half, which encode the UUID variant.
    let random = low.wrapping_add(COUNT.fetch_add(1, Ordering::Relaxed)) & (u64::MAX >> 2);
    Uuid::from_u64_pair(high, random | (low & !(u64::MAX >> 2)))
}

/// Skips a random number of ids. Every new `Locks` does this, because a forked child would otherwise repeat the
/// ids of its parent, and could take the parent's queue entry or commit for its own.
pub(crate) fn skip_ahead() {
    COUNT.fetch_add(Uuid::new_v4().as_u64_pair().1, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_attempts_have_one_id() {
        let all: std::collections::HashSet<Uuid> = (0..10_000).map(|_| attempt()).collect();
        assert_eq!(all.len(), 10_000);
        assert!(all.iter().all(|id| id.get_version_num() == 4));
    }
}
