//! Decides whether the server can spare connections for listeners.
//!
//! The application's pools grow within milliseconds during a backlog, and a refused connection fails one of
//! their calls. It is therefore not enough that connections are free now. A process listens only while half of
//! the server's limit is unused. Two figures must stay within the other half: the full pools and all of zklock's
//! connections in the processes that use these lock tables, and the most connections that the server has ever
//! had, which includes other databases and programs. The second figure includes listeners, so the first must too.
//!
//! The second figure is `Max_used_connections`, which only rises until an operator runs `FLUSH STATUS`. The first
//! time that a server fills up, listeners that are already open can still cause a refused connection.

use sqlx::{Row as _, mysql::MySqlRow};

use super::MAX_LISTENERS;
use crate::store::{mysql::statements::BUDGET, queue::server::MAX_WATCHED};

/// The connections that a process opens outside its pool: the lock connection, one for jobs, and the listeners.
const OWN_CONNECTIONS: u64 = 2 + MAX_LISTENERS as u64;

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
    /// that is too little for a pool of `pool_size` and zklock's own connections in each process.
    pub(super) fn highest_peak(self, pool_size: u32) -> Option<u64> {
        let half = self.limit / 2;
        (self.processes * (u64::from(pool_size) + OWN_CONNECTIONS) <= half).then_some(half)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_need_a_limit_of_twice_the_connections_of_all_processes() {
        assert_eq!(Budget { limit: 151, processes: 5 }.highest_peak(10), Some(75));
        assert_eq!(Budget { limit: 151, processes: 6 }.highest_peak(10), None);
        assert_eq!(Budget { limit: 120, processes: 4 }.highest_peak(11), Some(60));
        assert_eq!(Budget { limit: 119, processes: 4 }.highest_peak(11), None);
    }
}
