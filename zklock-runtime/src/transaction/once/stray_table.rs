//! Refuses a call that would store its `once` key in a table that other processes may not use (G14).
//!
//! A pool keeps the `zklock_once` that its first call found. If a hook selects a tenant's schema for each
//! request, each process keeps the table of another tenant, and a key could run once in each of them. The same
//! happens if a migration puts a new table in front of the pool's. The pool cannot switch tables, because the keys
//! in its table would lose their effect.
//!
//! A `search_path` that a body has left behind hides the pool's table too, but is harmless. The call therefore runs
//! if a new connection finds that table, or if the database has no other.

use std::{fmt, sync::atomic::Ordering};

use super::Claim;
use crate::{
    boxed::boxed,
    transaction::{driver::Database, pool::state::PoolState},
};

/// The reason for a refusal. It travels as the source of a `sqlx::Error::Configuration`.
#[derive(Debug)]
pub(crate) struct StrayTable(String);

impl PoolState {
    /// Fails if other processes may store the key of `claim` in another table. A pool that has passed this check
    /// does not repeat it.
    pub(crate) async fn check_once_table<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        claim: &Claim,
    ) -> sqlx::Result<()> {
        if !claim.once.is_table_off_path.load(Ordering::Relaxed)
            || self.has_checked_once_table.load(Ordering::Relaxed)
        {
            return Ok(());
        }

        let is_found = DB::login_finds(connection, &claim.table).await?;
        if !is_found && let Some(others) = boxed(self.rivals_of::<DB>(connection, &claim.table)).await? {
            return Err(sqlx::Error::Configuration(Box::new(StrayTable::new(&claim.table, &others))));
        }

        self.has_checked_once_table.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Only PostgreSQL has schemas.
    #[cfg(not(feature = "postgres"))]
    #[expect(clippy::unused_async, reason = "the method for PostgreSQL asks the server")]
    async fn rivals_of<DB: Database>(&self, _: &mut DB::Connection, _: &str) -> sqlx::Result<Option<String>> {
        Ok(None)
    }
}

impl StrayTable {
    fn new(table: &str, other_schemas: &str) -> Self {
        Self(format!(
            "this pool stores its `once` keys in {table}, which its first call found, but the `search_path` of this \
             call leads elsewhere. Other processes may use the table in schema {other_schemas}, so the key could run \
             twice. Keep one `zklock_once` in `public`, end every `search_path` with `public`, and put the tenant \
             into every path and key. \"Merging the tables of tenants\" in the manual says how to move the stored keys"
        ))
    }

    /// Returns the refusal that `error` carries, if any.
    pub(crate) fn inside(error: &sqlx::Error) -> Option<&Self> {
        let sqlx::Error::Configuration(source) = error else { return None };
        source.downcast_ref()
    }
}

impl fmt::Display for StrayTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for StrayTable {}
