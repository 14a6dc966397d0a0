//! Refuses to replace a `zklock_once` that has been dropped, because repeats of its keys would run again (G14).

use std::sync::atomic::Ordering;

use sqlx::Pool;

use crate::{
    error::Error,
    path::LockPath,
    transaction::{driver::Database, pool::state::PoolState},
};

impl PoolState {
    /// Returns whether a transaction that zklock began on this pool has claimed a key.
    ///
    /// Ask before the statement that misses the table. Afterwards, a concurrent call may have created it for the first time.
    pub(crate) fn had_once_table(&self) -> bool {
        self.had_once_table.load(Ordering::Relaxed)
    }

    pub(crate) fn record_claim(&self) {
        self.had_once_table.store(true, Ordering::Relaxed);
    }

    /// Returns whether the qualified `table`, which `connection` lacks, is the one in which this pool stores its keys.
    /// A transaction of the application can be on another database than the pool.
    #[cfg(feature = "postgres")]
    pub(crate) async fn is_own_once_table<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        table: &str,
    ) -> sqlx::Result<bool> {
        if *self.tables.names().once != *table {
            return Ok(false);
        }
        let found = DB::find_tables(connection, None).await?;
        Ok(found.is_some_and(|found| self.tables.are_in(&found.database)))
    }
}

/// Returns whether `connection` looks for the table in the place where the earlier calls on its `pool` did.
///
/// On MySQL, a hook can select a tenant's database with `USE`, and a new tenant has no table yet.
#[cfg_attr(
    not(feature = "mysql"),
    allow(unused_variables, clippy::unused_async, reason = "the other databases keep their table")
)]
pub(crate) async fn is_in_usual_database<DB: Database>(
    connection: &mut DB::Connection,
    pool: &Pool<DB>,
) -> sqlx::Result<bool> {
    #[cfg(feature = "mysql")]
    if let Some(pool) = (pool as &dyn std::any::Any).downcast_ref::<sqlx::MySqlPool>() {
        use crate::transaction::driver::statements::Statement::Read;

        let query = "SELECT CAST(COALESCE(DATABASE(), '') AS BINARY) AS value LIMIT 1";
        let selected = DB::run_statement(connection, Read(query.to_owned())).await?;
        return Ok(selected.as_deref() == pool.connect_options().get_database());
    }
    Ok(true)
}

pub(crate) fn vanished_table(path: &LockPath) -> Error {
    Error::config(format!(
        "the table `zklock_once` has vanished since this process last used it, so the call under lock \"{path}\" did \
         not start. With an empty table, repeats of earlier requests would run again; restore the table from a \
         backup, and keep your schema tools from dropping it. If its keys no longer matter, as in a test, create it \
         with the SQL of `zklock::once_table_sql`, or restart the service"
    ))
}
