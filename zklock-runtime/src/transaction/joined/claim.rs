//! Claims an idempotency key in a savepoint of the caller's transaction, for a joined call or for `until_commit`.

use std::{mem, sync::Arc};

use super::{OuterOwner, kill_switch::KillSwitch, to_error};
use crate::{
    error::Error,
    hold::Hold,
    observe::log,
    transaction::{
        driver::{Database, records::Scope, symptoms},
        fence::row_wait::TimeLeft,
        limits::while_held,
        once::{self, Claim},
        once_key::Once,
        own::begin::not_ready,
        pool::{
            create_table::{Created, NotReady, Table},
            state::PoolState,
        },
    },
};

/// A savepoint that a call has set in its caller's transaction, before its body.
pub(crate) struct InSavepoint<'a, DB: Database> {
    pub(crate) connection: &'a mut DB::Connection,
    pub(crate) savepoint: String,
    pub(crate) hold: &'a Arc<Hold>,
    pub(crate) owner: &'a OuterOwner<DB>,
    pub(crate) state: &'a Arc<PoolState>,
    pub(crate) kill_switch: Option<&'a Arc<KillSwitch<DB>>>,
}

impl<DB: Database> InSavepoint<'_, DB> {
    /// Claims the key in `table`. The wait for another transaction with that key does not use up the lock's `timeout`.
    ///
    /// Returns `None` if the table was missing and has been created, which clears `may_create`. That undoes all work
    /// since the savepoint, such as a write to `fence_table`, so the caller must repeat that work and then the claim.
    pub(crate) async fn claim(
        &mut self,
        scope: Scope,
        table: &Arc<str>,
        once: &Arc<Once>,
        fence_table: Option<&str>,
        may_create: &mut bool,
    ) -> Result<Option<Claim>, Error> {
        let hold = self.hold;
        let time_left = TimeLeft::now(hold);

        let Some(claim) = while_held(hold, self.insert(scope, table, once)).await?? else {
            if !mem::take(may_create) || !DB::TRANSACTIONAL_DDL || !self.state.common.migrates {
                return Err(not_ready::<DB>(hold, NotReady::NoTable(Table::Once, None)));
            }
            return while_held(hold, self.create_once_table(table, fence_table)).await?.map(|()| None);
        };

        if let Some(pool) = self.owner.pool().filter(|_| once.keep.is_some()) {
            self.state.sweep_once_records(pool, table);
        }
        time_left.restore(hold).map(|()| Some(claim))
    }

    /// Returns `None` if `table` is missing, which may have aborted the transaction.
    async fn insert(
        &mut self,
        scope: Scope,
        table: &Arc<str>,
        once: &Arc<Once>,
    ) -> Result<Option<Claim>, Error> {
        let hold = self.hold;
        let failed = |error| to_error::<DB>(hold, error);
        if let Some(kill_switch) = self.kill_switch {
            kill_switch.prepare_claim(self.connection).await.map_err(failed)?;
        }

        #[cfg(feature = "postgres")]
        let had_once_table = self.state.had_once_table();
        let claim = match once::claim::<DB, _>(self.connection, scope, table, once).await {
            Err(error) if symptoms::is_missing_once_table(&error) => {
                #[cfg(feature = "postgres")]
                if had_once_table && DB::DIALECT_NAME == crate::transaction::driver::DialectName::Postgres {
                    self.return_to_savepoint().await?;
                    if self.state.is_own_once_table::<DB>(self.connection, table).await.map_err(failed)? {
                        return Err(once::vanished::vanished_table(hold.path()));
                    }
                }
                return Ok(None);
            }
            claim => claim.map_err(failed)?,
        };
        self.state.check_once_table::<DB>(self.connection, &claim).await.map_err(failed)?;
        Ok(Some(claim))
    }

    /// Rolls back to the savepoint, and creates the missing `table` of records.
    ///
    /// The rollback also removes a `fence_table` that the call has created since the savepoint. This method creates
    /// that table first, because another rollback after its error would remove the new `table` too.
    async fn create_once_table(&mut self, table: &str, fence_table: Option<&str>) -> Result<(), Error> {
        self.return_to_savepoint().await?;
        if let Some(fence_table) = fence_table
            && self.create_table(Table::Fence, fence_table).await.is_err()
        {
            // The fence table may exist although this role may not create it.
            self.return_to_savepoint().await?;
        }

        // This transaction may be on any database, so zklock cannot know whether the table is new. In a
        // `TestTransaction`, a missing table is normal.
        if self.create_table(Table::Once, table).await? && !matches!(self.owner, OuterOwner::Test) {
            log!(warn: path = %self.hold.path(), table, "the table `zklock_once` was missing, so this call has \
                created it in its caller's transaction. If the table existed before, repeats of earlier requests \
                will run again; restore its rows from a backup");
        }
        Ok(())
    }

    /// Creates a table inside the outer transaction, because no other connection is available. Other
    /// transactions that need the table wait until the outer one ends. Returns `false` if only the caller's
    /// next statement can show whether the table exists.
    pub(super) async fn create_table(&mut self, table: Table, name: &str) -> Result<bool, Error> {
        match self.state.create_table::<DB>(self.connection, table, name).await {
            Ok(Created::Yes) => Ok(true),
            Ok(Created::Unknown(_)) => self.return_to_savepoint().await.map(|()| false),
            Err(error) => Err(not_ready::<DB>(self.hold, error)),
        }
    }

    /// Rolls back to the savepoint, which recovers the transaction after a failed statement.
    pub(super) async fn return_to_savepoint(&mut self) -> Result<(), Error> {
        DB::return_to(self.connection, &self.savepoint)
            .await
            .map_err(|error| to_error::<DB>(self.hold, error))
    }
}
