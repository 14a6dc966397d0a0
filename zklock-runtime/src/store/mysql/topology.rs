//! Asks a server whether its commits go through a group of servers.

use sqlx::{AssertSqlSafe, MySqlConnection, Row as _, raw_sql};

use crate::error::code::my;

const GALERA: &str = "wsrep_on";
const GROUP: &str = "group_replication_group_name";
const SINGLE_PRIMARY: &str = "group_replication_single_primary_mode";

/// How a MariaDB or MySQL server takes part in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    /// The server alone decides whether a transaction commits. It may have replicas.
    Single,
    /// The server is a node of Galera, which includes Percona's cluster.
    Galera,
    /// The server is set up for Group Replication. That includes a member that has left its group, because the
    /// others may still apply its last transactions.
    Group {
        /// Whether the group is in multi-primary mode.
        has_several_primaries: bool,
    },
}

impl Topology {
    /// Asks the server in one statement, which needs no privilege.
    pub async fn read(connection: &mut MySqlConnection) -> sqlx::Result<Self> {
        // `@@name` would be an error on a server that lacks the variable. `SHOW GLOBAL VARIABLES` would miss
        // Percona's `wsrep_on`, which has only session scope, whereas this form lists both scopes.
        let text = format!(
            "SHOW VARIABLES WHERE Variable_name = '{GALERA}' AND Value = 'ON' \
             OR Variable_name = '{GROUP}' AND Value <> '' OR Variable_name = '{SINGLE_PRIMARY}' AND Value = 'OFF'"
        );
        let rows = raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?;
        let names = rows.iter().map(|row| row.try_get_unchecked(0)).collect::<sqlx::Result<Vec<&str>>>()?;

        Ok(if names.contains(&GALERA) {
            Self::Galera
        } else if names.contains(&GROUP) {
            Self::Group { has_several_primaries: names.contains(&SINGLE_PRIMARY) }
        } else {
            Self::Single
        })
    }

    /// Does the same as [`read`](Self::read), but takes a server that always rejects the query for a single one,
    /// so that it stays usable. The result therefore proves nothing about a commit.
    pub(crate) async fn read_or_single(connection: &mut MySqlConnection) -> sqlx::Result<Self> {
        match Self::read(connection).await {
            Err(error @ sqlx::Error::Database(_)) if !my::is_transient(&error) && !my::is_outage(&error) => {
                Ok(Self::Single)
            }
            topology => topology,
        }
    }

    /// Returns the name of the setting which shows that the server is one of several writers.
    pub fn sign_of_several_writers(self) -> Option<&'static str> {
        match self {
            Self::Galera => Some(GALERA),
            Self::Group { has_several_primaries: true } => Some(SINGLE_PRIMARY),
            Self::Group { has_several_primaries: false } | Self::Single => None,
        }
    }
}

/// Returns the settings that a warning about several writers should name. An error only costs that warning.
pub(crate) async fn cluster_settings(connection: &mut MySqlConnection) -> Vec<&'static str> {
    Vec::from_iter(Topology::read(connection).await.ok().and_then(Topology::sign_of_several_writers))
}
