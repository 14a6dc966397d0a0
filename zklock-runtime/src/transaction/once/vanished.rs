//! Refuses to replace a `zklock_once` that has been dropped, because repeats of its keys would run again (G14).
//!
//! Every route remembers the table of its claim in the `Locks`, and asks that memory before it creates a missing table.
//! A concurrent call may have created the table just after the statement that missed it. The table has therefore
//! vanished only if it is still missing after that question.
//!
//! The place of a table includes the time at which its server has started. Each pool also keeps a flag, which outlasts
//! a restart or a failover.

use std::{hash::BuildHasher as _, sync::atomic::Ordering};

use sqlx::Pool;

use crate::{
    error::Error,
    path::LockPath,
    transaction::{
        driver::{Database, records::Scope},
        once_key::{Once, Sighting},
        pool::state::PoolState,
    },
};
#[cfg(feature = "postgres")]
use crate::{
    store::postgres::statements::Quoted,
    transaction::driver::statements::{OnSqlx, Statement::Read, Statements},
};

/// An expression that identifies a server of PostgreSQL and its current database.
pub(crate) const POSTGRES_DATABASE: &str =
    "concat((date_part('epoch', pg_postmaster_start_time()) * 1000000)::int8, ' ', current_database())";

impl PoolState {
    /// Returns whether a transaction that zklock began on this pool has claimed a key.
    pub(crate) fn had_once_table(&self) -> bool {
        self.had_once_table.load(Ordering::Relaxed)
    }

    /// Returns whether any route has claimed a key with this state.
    pub(crate) fn had_any_claim(&self) -> bool {
        self.had_once_table() || self.had_joined_claim.load(Ordering::Relaxed)
    }

    /// Remembers the table in which `connection` has just claimed `once`. If the claim has not reported its table, only
    /// the pool's first own call and its first joined call pay a round trip for that.
    pub(crate) async fn record_claim<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        scope: Scope,
        once: &Once,
    ) -> sqlx::Result<()> {
        let had_claim = if scope == Scope::Own { &self.had_once_table } else { &self.had_joined_claim };
        if !self.record_sighting(once)
            && !had_claim.load(Ordering::Relaxed)
            && let Some(sighting) = DB::sighting(connection).await?
        {
            self.common.once_tables.remember(self.placed(sighting));
        }
        had_claim.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Remembers the table that the claim of `once` has reported. Returns `false` if it has reported none.
    pub(crate) fn record_sighting(&self, once: &Once) -> bool {
        let Some(sighting) = once.sighting.lock().take() else { return false };
        self.common.once_tables.remember(self.placed(sighting));
        true
    }

    /// Gives a database in memory, which has no name, a place that belongs to this pool.
    fn placed(&self, mut sighting: Sighting) -> Sighting {
        if sighting.place.is_empty() {
            sighting.place = self.hasher.hash_one(()).to_string();
        }
        sighting
    }

    /// Returns whether the `table` that `connection` has missed was committed before, and used by this `Locks`.
    pub(crate) async fn has_used_once_table<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        table: &str,
    ) -> sqlx::Result<bool> {
        #[cfg(feature = "postgres")]
        if DB::DIALECT_NAME == crate::transaction::driver::DialectName::Postgres {
            return self.has_used_once_table_on_postgres(&mut OnSqlx::<DB>(connection), table).await;
        }

        let Some(now) = DB::sighting(connection).await?.map(|now| self.placed(now)) else { return Ok(false) };
        let Some(version) = self.common.once_tables.version_at(&now.place) else { return Ok(false) };

        // On SQLite, DROP TABLE increases `schema_version`, whereas the rollback of the creation decreases it. Only
        // three further changes of the schema after such a rollback would look like a drop.
        let was_committed = version == 0 || version < now.version;
        if !was_committed {
            self.common.once_tables.forget(&now.place);
        }
        Ok(was_committed)
    }

    /// Does the same as [`Self::has_used_once_table`] in a transaction of any library. Every schema on the
    /// `search_path` counts, because a new table in front of the dropped one would also let its keys run again.
    #[cfg(feature = "postgres")]
    pub(crate) async fn has_used_once_table_on_postgres<S: Statements>(
        &self,
        connection: &mut S,
        table: &str,
    ) -> Result<bool, S::Error> {
        let missing = format!(
            "SELECT string_agg(concat({POSTGRES_DATABASE}, ' ', name), chr(10)) AS value FROM (SELECT {}::text \
             UNION SELECT quote_ident(unnest(current_schemas(false))) || '.zklock_once') candidates (name) \
             WHERE to_regclass(name) IS NULL HAVING count(*) > 0",
            Quoted(table)
        );

        for place in connection.run(Read(missing)).await?.unwrap_or_default().lines() {
            let Some(creator) = self.common.once_tables.version_at(place) else { continue };
            // The status is NULL if the transaction is too old.
            let is_uncommitted = format!("SELECT '' AS value WHERE txid_status({creator}) <> 'committed'");
            if creator == 0 || connection.run(Read(is_uncommitted)).await?.is_none() {
                return Ok(true);
            }
            self.common.once_tables.forget(place);
        }
        Ok(false)
    }

    /// Returns whether the qualified `table`, which `connection` lacks, is the one in which this pool stores its keys.
    /// A transaction of the application can be on another database than the pool.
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
