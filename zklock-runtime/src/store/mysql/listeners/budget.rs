//! Decides whether the server can spare connections for listeners.
//!
//! The application's pools grow within milliseconds during a backlog, and a refused connection fails one of
//! their calls. It is therefore not enough that connections are free now. A process listens only while half of
//! the server's limit is enough for everything else. Two figures must stay within that half: the full pools of
//! the processes that use these lock tables, and the most connections that the server has ever had, which
//! includes other databases and programs.

use sqlx::{Row as _, mysql::MySqlRow};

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

    /// Returns the most connections that the server may have had, which is half of the limit. Returns `None` if
    /// that is too little for a pool of `pool_size`, a lock connection and a connection for jobs in each process.
    pub(super) fn highest_peak(self, pool_size: u32) -> Option<u64> {
        let half = self.limit / 2;
        (self.processes * (u64::from(pool_size) + 2) <= half).then_some(half)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_need_a_limit_of_twice_the_full_pools() {
        assert_eq!(Budget { limit: 151, processes: 6 }.highest_peak(10), Some(75));
        assert_eq!(Budget { limit: 151, processes: 7 }.highest_peak(10), None);
        assert_eq!(Budget { limit: 104, processes: 4 }.highest_peak(11), Some(52));
        assert_eq!(Budget { limit: 103, processes: 4 }.highest_peak(11), None);
    }
}
