//! Creates a missing `zklock_fence` or `zklock_once` table on a connection of sqlx.

use std::sync::atomic::Ordering;

use super::{state::PoolState, tables::ONCE_TABLE};
use crate::transaction::driver::{
    Database, DialectName,
    statements::{OnSqlx, Statement},
    symptoms,
};

impl PoolState {
    /// Creates `table` under `name`, which may include a schema, unless the table exists.
    ///
    /// The caller decides whether automatic creation is allowed. In a transaction, the caller must also roll
    /// back to a savepoint after any outcome but [`Created::Yes`].
    pub(crate) async fn create_table<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        table: Table,
        name: &str,
    ) -> Result<Created, NotReady> {
        #[cfg(feature = "postgres")]
        if DB::DIALECT_NAME == DialectName::Postgres {
            let schema = match name.strip_suffix(table.name()).and_then(|rest| rest.strip_suffix('.')) {
                Some(schema) => Some(schema.to_owned()),
                None => DB::find_tables(connection, None)
                    .await
                    .map_err(NotReady::Failed)?
                    .and_then(|found| found.new),
            };
            if let Some(schema) = schema {
                let mut statements = OnSqlx::<DB>(connection);
                let guarded =
                    self.guarded_definition(&mut statements, table, &schema, table.definition::<DB>());
                let text = guarded.await.map_err(NotReady::Failed)?.map_err(NotReady::SecondTable)?;

                // The pattern matches the table in `CREATE TABLE` and `CREATE INDEX`, but not the name of the index.
                let text =
                    text.replace(&format!(" {} (", table.name()), &format!(" {schema}.{} (", table.name()));
                return run::<DB>(connection, table, text).await;
            }
        }

        if matches!(table, Table::Fence) && !DB::TRANSACTIONAL_DDL {
            self.create_first_once_table::<DB>(connection).await.map_err(NotReady::Failed)?;
        }
        create_unqualified::<DB>(connection, table).await
    }

    /// Gives a new database of MariaDB or MySQL its `zklock_once` before the first transaction begins. An inner call
    /// would be too late, because InnoDB updates no row in a table that is newer than the snapshot.
    ///
    /// A pool that has met the fence table before is in no new database. Both tables have then been dropped, and
    /// other services may have had keys there.
    async fn create_first_once_table<DB: Database>(
        &self,
        connection: &mut DB::Connection,
    ) -> sqlx::Result<()> {
        if self.has_tried_fence_table.load(Ordering::Relaxed)
            || self.had_any_claim()
            || self.has_used_once_table::<DB>(connection, ONCE_TABLE).await?
        {
            return Ok(());
        }

        // Only a call with a key needs the table, and that call reports a refusal.
        match create_unqualified::<DB>(connection, Table::Once).await {
            Err(NotReady::Failed(error)) => Err(error),
            _ => Ok(()),
        }
    }
}

/// Does the same as [`PoolState::create_table`] on a database without schemas.
pub(crate) async fn create_unqualified<DB: Database>(
    connection: &mut DB::Connection,
    table: Table,
) -> Result<Created, NotReady> {
    run::<DB>(connection, table, table.definition::<DB>().to_owned()).await
}

async fn run<DB: Database>(
    connection: &mut DB::Connection,
    table: Table,
    text: String,
) -> Result<Created, NotReady> {
    match DB::run_statement(connection, Statement::Write(text)).await {
        Ok(_) => Ok(Created::Yes),
        Err(error) if symptoms::is_forbidden(&error) => Err(NotReady::NoTable(table, Some(error))),
        Err(error @ sqlx::Error::Database(_)) => Ok(Created::Unknown(error)),
        Err(error) => Err(NotReady::Failed(error)),
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Table {
    Fence,
    Once,
}

impl Table {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Fence => super::tables::TABLE,
            Self::Once => ONCE_TABLE,
        }
    }

    pub(crate) fn definition<DB: Database>(self) -> &'static str {
        match self {
            Self::Fence => DB::FENCE_TABLE,
            Self::Once => DB::ONCE_TABLE,
        }
    }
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
    /// Another schema has a table of the same name. The text explains the cures.
    SecondTable(String),
    Failed(sqlx::Error),
}
