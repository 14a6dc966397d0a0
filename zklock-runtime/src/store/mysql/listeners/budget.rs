//! Decides whether the server can spare connections for listeners.
//!
//! The application's pools grow within milliseconds during a backlog, and a refused connection fails one of
//! their calls. It is therefore not enough that connections are free now. The server's limit must have room
//! for the listeners of all processes beside their full pools, and beside the most connections that the
//! server has ever had, which includes other programs.

use sqlx::{Row as _, mysql::MySqlRow};

use super::MAX_LISTENERS;
use crate::store::{mysql::statements::BUDGET, queue::server::MAX_WATCHED};

/// The server's limit on connections, and the number of processes that use the lock tables.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    limit: u64,
    processes: u64,
}

impl Budget {
    /// Returns the query for a budget. If the account has a lower limit than the server, that limit applies.
    pub(super) fn query() -> String {
        format!(
            "SELECT {BUDGET}, IF(@@max_user_connections > 0, LEAST(@@max_user_connections, @@max_connections), \
             @@max_connections), COUNT(*) FROM (SELECT id FROM zklock_session LIMIT {MAX_WATCHED}) sessions; "
        )
    }

    /// Decodes the row of [`query`](Self::query). This process has a session, so a count of zero means that
    /// the server has interrupted the query.
    pub(super) fn read(row: &MySqlRow) -> Option<Self> {
        let limit = row.try_get_unchecked(1).ok()?;
        let processes = row.try_get_unchecked(2).ok()?;
        (processes > 0).then_some(Self { limit, processes })
    }

    /// Returns the most connections that the server may have had, so that all listeners still fit. Returns
    /// `None` if they would not fit beside a pool of `pool_size`, a lock connection and a connection for jobs in
    /// each process.
    pub(super) fn highest_peak(self, pool_size: u32) -> Option<u64> {
        let remaining = self.limit.checked_sub(self.processes * MAX_LISTENERS as u64)?;
        (self.processes * (u64::from(pool_size) + 2) <= remaining).then_some(remaining)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_get_only_the_connections_that_full_pools_leave() {
        assert_eq!(Budget { limit: 151, processes: 10 }.highest_peak(10), Some(131));
        assert_eq!(Budget { limit: 60, processes: 4 }.highest_peak(11), Some(52));
        assert_eq!(Budget { limit: 59, processes: 4 }.highest_peak(11), None);
        assert_eq!(Budget { limit: 5, processes: 4 }.highest_peak(1), None);
    }
}
