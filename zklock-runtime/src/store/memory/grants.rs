//! Fencing tokens and attempt ids for in-memory locks.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use uuid::Uuid;

use crate::{
    background::clock::{Clock, Tick},
    hold::{Grant, Lease},
    options::LockOptions,
    path::LockPath,
    token::{Ensemble, FencingToken},
};

/// Issues a fencing token and a unique id (the attempt id) for each granted lock.
pub(super) struct Grants {
    last_number: u64,
    /// The wall-clock time at `start`, in microseconds since the Unix epoch.
    wall: u64,
    start: Tick,
    /// The unique id of the last granted lock. It starts at a random value, so that ids differ
    /// between `Locks` instances, and then counts up. Random ids would need a system call each,
    /// which would be a large part of the cost of an uncontended lock.
    last_attempt: u128,
    /// A lease that never expires. Its only purpose is to give granted locks access to the test
    /// clock, so it is `None` with the system clock.
    lease: Option<Arc<Lease>>,
}

impl Grants {
    pub(super) fn new(clock: &Clock) -> Self {
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
        Self {
            last_number: 0,
            wall: u64::try_from(wall.as_micros()).unwrap_or(u64::MAX),
            start: Tick::now(),
            last_attempt: Uuid::new_v4().as_u128(),
            lease: matches!(clock, Clock::Test(_)).then(|| Lease::unlimited_on(clock.clone())),
        }
    }

    /// Returns the next grant and the number of its token.
    pub(super) fn next(
        &mut self,
        now: Tick,
        path: LockPath,
        options: LockOptions,
    ) -> (Grant<Option<Arc<Lease>>>, u64) {
        // Derive the token from the real clock even if a test clock is in use. A test clock may
        // have been advanced, and the database would then reject the lower tokens of later tests.
        let number = self.number(if self.lease.is_some() { Tick::now() } else { now });
        let grant =
            Grant { path, options, token: token(number), attempt: self.attempt(), lease: self.lease.clone() };
        (grant, number)
    }

    /// Returns the next token number. It follows the wall clock, so tokens keep increasing when the
    /// process restarts and uses the same fence table.
    fn number(&mut self, now: Tick) -> u64 {
        let past = u64::try_from(now.since(self.start).as_micros()).unwrap_or(u64::MAX);
        self.last_number = self.wall.saturating_add(past).max(self.last_number.saturating_add(1));
        self.last_number
    }

    fn attempt(&mut self) -> Uuid {
        self.last_attempt = self.last_attempt.wrapping_add(1);
        Uuid::from_u128(self.last_attempt)
    }
}

pub(super) fn token(number: u64) -> FencingToken {
    FencingToken::new(Ensemble::MEMORY, number, 0, 0)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn numbers_rise_within_one_microsecond_and_follow_the_wall_clock() {
        let mut grants = Grants::new(&Clock::System);
        let start = grants.start;
        let first = grants.number(start);
        let second = grants.number(start);
        let late = grants.number(start + Duration::from_secs(1));
        assert!(first < second && second < late);
        assert_eq!(late, grants.wall + 1_000_000);
        // After a restart, new numbers are higher than all numbers issued before.
        let mut restarted = Grants::new(&Clock::System);
        assert!(restarted.number(Tick::now() + Duration::from_secs(2)) > late);
    }

    #[test]
    fn no_two_grants_have_one_name() {
        let mut all = [Grants::new(&Clock::System), Grants::new(&Clock::System), Grants::new(&Clock::System)];
        let names: HashSet<Uuid> = (0..3000).map(|n| all[n % 3].attempt()).collect();
        assert_eq!(names.len(), 3000);
    }
}
