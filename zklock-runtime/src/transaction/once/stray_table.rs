//! Warns if a pool stores its `once` keys in a table that other processes may not use.
//!
//! A pool keeps the `zklock_once` that its first call found. If a hook selects a tenant's schema for each
//! request, each process keeps the table of another tenant, and a key can run once in each of them. The same
//! happens if a migration puts a new table in front of the pool's.
//!
//! The call still runs, because a `search_path` that a body has left behind looks the same and is harmless.
//! The pool also keeps its table, because the keys in that table would otherwise lose their effect.

use std::sync::atomic::Ordering;

use super::Claim;
use crate::{
    observe::log,
    transaction::{driver::Database, pool::state::PoolState},
};

impl PoolState {
    /// Logs the warning if neither the `search_path` of `connection` nor that of its login leads to the table
    /// of `claim`. A pool asks for the login's path only until it has one reply.
    pub(crate) async fn check_once_table<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        claim: &Claim,
    ) -> sqlx::Result<()> {
        if !claim.once.is_table_off_path.load(Ordering::Relaxed)
            || self.has_checked_login_path.load(Ordering::Relaxed)
        {
            return Ok(());
        }

        let is_found = DB::login_finds(connection, &claim.table).await?;
        let is_first = !self.has_checked_login_path.swap(true, Ordering::Relaxed);
        if is_first && !is_found {
            log!(warn: table = &*claim.table, path = %claim.once.first_path,
                "a `once` key can run twice: this pool stores its keys in the table that its first call found, \
                but the `search_path` of this call's connection leads elsewhere, so other processes may use \
                another table. Keep one `zklock_once` in `public`, end every `search_path` with `public`, and \
                put the tenant into every path and key. \"Merging the tables of tenants\" in the manual's page \
                on upgrading says how to move the stored keys");
        }
        Ok(())
    }
}
