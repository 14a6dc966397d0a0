use std::time::Duration;

use super::mysql::{MISSING, MySql};
use crate::error::Error;
use crate::wait::wait_until;

const DEADLINE: Duration = Duration::from_mins(3);

/// MySQL servers that form a group of Group Replication with one primary. At the start, the first
/// member is that primary.
#[derive(Debug)]
pub struct MySqlGroup {
    /// The servers, in the order in which they have joined the group.
    pub members: Vec<MySql>,
}

impl MySqlGroup {
    /// Starts `size` servers, and waits until all of them are online. Each takes several seconds.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotInstalled`] if MySQL is missing, and [`Error::Start`] with a server's log.
    pub async fn start(size: usize) -> Result<Self, Error> {
        let mut members: Vec<MySql> = Vec::new();
        for _ in 0..size {
            let member = MySql::start_with(member_options).await?.ok_or(MISSING)?;
            join(&member, members.first()).await?;
            members.push(member);
        }
        Ok(Self { members })
    }

    /// Makes the member at `index` the primary, and waits until it accepts writes. The old primary first
    /// waits for its open transactions.
    pub async fn switch_over(&self, index: usize) -> Result<(), Error> {
        let successor = &self.members[index];
        let id = successor.sql(&successor.url(), "SELECT @@server_uuid").await?;
        successor.sql(&successor.url(), &format!("SELECT group_replication_set_as_primary('{id}')")).await?;
        wait_for(successor, "SELECT 1 FROM DUAL WHERE NOT @@read_only").await
    }

    /// Waits until a switchover is waiting for the open transactions of the primary at `index`.
    pub async fn wait_for_switchover(&self, index: usize) -> Result<(), Error> {
        let stage = "SELECT 1 FROM performance_schema.events_stages_current \
                     WHERE EVENT_NAME LIKE '%waiting for pending transactions%'";
        wait_for(&self.members[index], stage).await
    }
}

fn member_options(port: u16) -> Vec<String> {
    let fixed = [
        "--report-host=127.0.0.1",
        "--gtid-mode=ON",
        "--enforce-gtid-consistency=ON",
        "--plugin-load-add=group_replication.so",
        "--group-replication-group-name=7a6b6c6f-636b-4000-8000-000000000001",
        "--group-replication-start-on-boot=OFF",
        // A member that is slow on a busy machine, or that a test has paused, stays in the group.
        "--group-replication-member-expel-timeout=3600",
        // With this stack, the members talk through their SQL ports, and need no second port.
        "--group-replication-communication-stack=MYSQL",
    ];

    let own = [format!("--server-id={port}"), format!("--group-replication-local-address=127.0.0.1:{port}")];
    fixed.map(String::from).into_iter().chain(own).collect()
}

/// Adds `member` to the group of `founder`, or lets it found a group.
async fn join(member: &MySql, founder: Option<&MySql>) -> Result<(), Error> {
    let start = format!(
        "SET GLOBAL group_replication_group_seeds = '127.0.0.1:{}'; \
         SET GLOBAL group_replication_bootstrap_group = {}; START GROUP_REPLICATION USER = 'root'; \
         SET GLOBAL group_replication_bootstrap_group = OFF",
        founder.unwrap_or(member).port(),
        founder.is_none(),
    );
    member.sql(&member.url(), &start).await?;

    let is_ready = "SELECT 1 FROM performance_schema.replication_group_members WHERE MEMBER_ID = @@server_uuid \
                    AND MEMBER_STATE = 'ONLINE' AND (MEMBER_ROLE = 'SECONDARY' OR NOT @@read_only)";
    wait_for(member, is_ready).await
}

/// Waits until `query` returns a row on `member`.
async fn wait_for(member: &MySql, query: &str) -> Result<(), Error> {
    let has_row = async || member.sql(&member.url(), query).await.is_ok_and(|rows| !rows.is_empty());
    wait_until(DEADLINE, query, has_row).await
}
