//! Sends BEGIN and the update of the fence row in one message, which saves a round trip under the lock.
//!
//! sqlx counts a transaction only if its own `begin` has sent the message, and that method discards all rows. `abort`
//! needs the connection's id, so that id must be known from an earlier transaction. The message fails unless the id,
//! the server and the database are unchanged, and the row has accepted the token. After such a *miss*, the call begins
//! again in two steps. `abort` learns the id only from a message that has succeeded, so a wrong guess ends no connection.
//!
//! sqlx gives a connection no identity, but each connection has its own cache of prepared statements. [`PROBE`] comes
//! from that cache without a round trip, and the address of its columns is unique while a copy of it exists. See
//! `get_or_prepare_statement` in sqlx-mysql 0.9.1. `tests/servers/mysql/shortcut.rs` tests this module.

use std::{collections::HashMap, time::Duration};

use sqlx::{
    AssertSqlSafe, Connection as _, Executor as _, MySqlConnection, SqlSafeStr as _, Statement as _,
    mysql::{MySqlStatement, MySqlTransactionManager},
};
use sqlx_core::transaction::TransactionManager as _;

use super::{Hex, Identity, LEVEL, LOCATION, ServerInfo, row_wait, update};
use crate::{
    background::clock::Tick,
    error::code::is_dead_connection,
    sync::Mutex,
    transaction::{
        driver::{GUARD, symptoms},
        fence_row::Row,
    },
};

/// The statement that identifies a connection. zklock prepares it, and never executes it.
const PROBE: &str = "SELECT /* zklock: identifies the connection */ 1";

/// The message of a miss. The server reports it as an invalid value of a setting.
const MISS: &str = "zklock begins this transaction again";

/// How long a pool does without the shortcut after a connection has lost [`PROBE`], or has changed its database or level.
const PAUSE: Duration = Duration::from_mins(1);

/// The number of entries at which a pool forgets all connections, because the closed ones cannot be told apart.
const MAX_CONNECTIONS: usize = 1024;

/// What earlier transactions have learned about the connections of a pool.
#[derive(Default)]
pub(crate) struct KnownConnections {
    /// The keys are the [`address`]es of the statements.
    by_address: Mutex<HashMap<usize, (MySqlStatement, ServerInfo)>>,
    paused_until: Mutex<Option<Tick>>,
}

/// How the update of the fence row relates to BEGIN.
#[derive(Debug, Default)]
pub(super) enum FirstStep {
    /// The update needs a message of its own.
    #[default]
    Separate,
    /// The update needs a message of its own, whose reply identifies the connection that has prepared this statement.
    Instructive(MySqlStatement),
    /// The update was sent with BEGIN, and had this outcome.
    Done(sqlx::Result<()>),
}

/// Sends the statements `begin`, which set the limits and begin a transaction, and tries to advance `row` with them.
pub(super) async fn begin_and_advance(
    connection: &mut MySqlConnection,
    identity: &Identity,
    begin: String,
    row: &Row,
) -> sqlx::Result<FirstStep> {
    let known = &identity.state.connections;
    let Some(probe) = known.prepare_probe(connection).await? else {
        return send(connection, begin).await.map(|()| FirstStep::Separate);
    };
    let Some(origin) = known.origin(&probe) else {
        return send(connection, begin).await.map(|()| FirstStep::Instructive(probe));
    };

    let advance = format!("{}{}", row_wait::before_update(identity, row), update(row));
    let check = assertion(&format!("ROW_COUNT() = 1 AND {}", origin.condition()));
    let Err(error) = send(connection, format!("{begin}; {advance}; {check}")).await else {
        *identity.origin.lock() = Some(origin);
        return Ok(FirstStep::Done(Ok(())));
    };

    let is_miss = error.as_database_error().is_some_and(|error| error.message().contains(MISS));
    let is_curable =
        symptoms::is_wait_over(&error) || symptoms::is_conflict(&error) || symptoms::is_missing_table(&error);
    if !is_miss && !is_curable {
        return Err(error);
    }

    // `enter` needs an open transaction, both to repeat the update and to report its error. Setting the limits again
    // would overwrite the session's saved values, so this message only checks that the first one has set them.
    let has_limits = assertion("@zklock_isolation IS NOT NULL");
    let again =
        format!("ROLLBACK AND NO CHAIN NO RELEASE; {has_limits}; START TRANSACTION; SAVEPOINT {GUARD}");
    match send(connection, again).await {
        Ok(()) if is_miss => Ok(FirstStep::Instructive(probe)),
        Ok(()) => Ok(FirstStep::Done(Err(error))),
        Err(later) => Err(if is_miss { later } else { error }),
    }
}

/// Sends `text` as the statements that begin sqlx's transaction.
pub(super) async fn send(connection: &mut MySqlConnection, text: String) -> sqlx::Result<()> {
    MySqlTransactionManager::begin(connection, Some(AssertSqlSafe(text).into_sql_str())).await
}

/// Returns a statement that fails unless `condition` is true, and otherwise sets `completion_type` to its current value.
/// It has no subquery, because MariaDB can skip one after an interruption, and still report success.
fn assertion(condition: &str) -> String {
    format!("SET SESSION completion_type = IF({condition}, 'NO_CHAIN', '{MISS}')")
}

impl KnownConnections {
    /// Returns `None` if the pool does without the shortcut for now.
    async fn prepare_probe(&self, connection: &mut MySqlConnection) -> sqlx::Result<Option<MySqlStatement>> {
        if self.paused_until.lock().is_some_and(|end| Tick::now() < end) {
            return Ok(None);
        }

        match (&mut *connection).prepare(PROBE.into_sql_str()).await {
            Ok(probe) if connection.cached_statements_size() > 0 && !probe.columns().is_empty() => {
                Ok(Some(probe))
            }
            Err(error) if error.as_database_error().is_none() || is_dead_connection(&error) => Err(error),
            // The cache is off, or other clients have used up the server's prepared statements.
            Ok(_) | Err(_) => {
                self.pause();
                Ok(None)
            }
        }
    }

    fn origin(&self, probe: &MySqlStatement) -> Option<ServerInfo> {
        self.by_address.lock().get(&address(probe)).map(|(_, origin)| origin.clone())
    }

    /// Records that the connection which has prepared `probe` has reported `origin`.
    pub(super) fn learn(&self, probe: MySqlStatement, origin: ServerInfo) {
        let mut known = self.by_address.lock();
        // A known connection gets here with other facts if a pool hook has changed it, and with another probe if its cache
        // has evicted the first. Both cost a round trip, and would probably recur.
        let is_unstable = match known.get(&address(&probe)) {
            Some((_, earlier)) => !earlier.has_facts_of(&origin),
            None => known.values().any(|(_, earlier)| earlier.has_facts_of(&origin)),
        };

        if is_unstable || known.len() >= MAX_CONNECTIONS {
            known.clear();
        }
        if is_unstable {
            self.pause();
        } else {
            known.insert(address(&probe), (probe, origin));
        }
    }

    fn pause(&self) {
        *self.paused_until.lock() = Some(Tick::now() + PAUSE);
    }
}

fn address(probe: &MySqlStatement) -> usize {
    probe.columns().as_ptr().addr()
}

impl ServerInfo {
    /// Returns an SQL condition that is true only if the connection would report the same facts again.
    fn condition(&self) -> String {
        format!(
            "CONNECTION_ID() = {} AND {LOCATION} = {} AND {LEVEL} = {}",
            self.connection,
            Hex(&self.location()),
            Hex(self.level.as_bytes()),
        )
    }

    fn has_facts_of(&self, other: &Self) -> bool {
        self.connection == other.connection && self.condition() == other.condition()
    }
}
