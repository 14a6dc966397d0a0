//! Creates a missing `zklock_fence` or `zklock_once` table on a connection of sqlx.

use super::tables::{ONCE_TABLE, TABLE};
use crate::transaction::driver::{Database, DialectName};

/// Creates `table` under `name`, which may include a schema, unless the table exists.
///
/// The caller decides whether automatic creation is allowed. In a transaction, the caller must also roll
/// back to a savepoint after any outcome but [`Created::Yes`].
pub(crate) async fn create_table<DB: Database>(
    connection: &mut DB::Connection,
    table: Table,
    name: &str,
) -> Result<Created, NotReady> {
    let (unqualified, definition) = match table {
        Table::Fence => (TABLE, DB::FENCE_TABLE),
        Table::Once => (ONCE_TABLE, DB::ONCE_TABLE),
    };

    // The pattern matches the table in `CREATE TABLE` and `CREATE INDEX`, but not the name of the index.
    let mut text = definition.replace(&format!(" {unqualified} ("), &format!(" {name} ("));
    // On PostgreSQL, `CREATE INDEX` waits for every open writer even if the index exists, and blocks all later
    // writers. The table and its index are committed together, so a second creator must fail at the table.
    if matches!(table, Table::Once) && DB::DIALECT_NAME == DialectName::Postgres {
        text = text.replace("CREATE TABLE IF NOT EXISTS", "CREATE TABLE");
    }

    match DB::execute_ddl(connection, text).await {
        Ok(()) => Ok(Created::Yes),
        Err(error) if DB::is_forbidden(&error) => Err(NotReady::NoTable(table, Some(error))),
        Err(error @ sqlx::Error::Database(_)) => Ok(Created::Unknown(error)),
        Err(error) => Err(NotReady::Failed(error)),
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Table {
    Fence,
    Once,
}

pub(crate) enum Created {
    Yes,
    /// The server has replied with this error. That can mean that another process has just created the table,
    /// so only the next statement shows whether the table exists.
    Unknown(sqlx::Error),
}

/// The reason why a table or a fence row could not be created.
#[derive(Debug)]
pub(crate) enum NotReady {
    /// The table is missing. Either automatic creation is off (`None`), or the database refused it
    /// with this error.
    NoTable(Table, Option<sqlx::Error>),
    Failed(sqlx::Error),
}
