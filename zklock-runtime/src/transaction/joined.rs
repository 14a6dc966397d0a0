use std::{sync::Arc, time::Duration};

use sqlx::{Pool, Transaction};
use sqlx_core::transaction::TransactionManager;
use uuid::Uuid;

use super::{
    TxSpec,
    begin::{failed, not_ready, refused},
    commit::{Swallowed, ended, not_committed, undone},
    database::{Database, Reads, Sight, unwind},
    fence::{self, Fence, NotReady, Row, Within},
    lent::Outer,
    once::{self, Claim, Once},
    session,
    standing::{Standing, returned, standing},
    tables::{Names, Needs},
};
use crate::{error::Error, hold::Hold};

/// A savepoint in a transaction that is the caller's: its limits, its isolation and its end are the caller's too.
///
/// Its fence row stays locked to the end of that transaction: should the lock be gone before, it is what keeps the next
/// holder's transaction waiting.
pub(crate) struct Joined<'a, DB: Database> {
    connection: Outer<'a, DB>,
    hold: Arc<Hold>,
    /// How many levels of the driver's are around it.
    around: usize,
    /// Whether its level is still there for the drop to undo.
    open: bool,
    /// From where on it must not have read, if the transaction shows what was there before the last holder committed.
    behind: Option<Reads>,
    /// Of a call that happens once: its record is a part of the outer transaction.
    pub(crate) claim: Option<Claim>,
    /// How long its rollback waits for the connection.
    patience: Duration,
}

/// Who has begun the transaction that is joined.
pub(crate) enum Whose<DB: Database> {
    /// With the pool that it came from.
    Ours(Pool<DB>),
    /// A test's, whose connection finds the tables for itself.
    Lent,
    /// With the installed pool, if there is one.
    ByHand(Option<Pool<DB>>),
}

impl<'a, DB: Database> Joined<'a, DB> {
    pub(crate) async fn begin(
        mut connection: Outer<'a, DB>,
        hold: &Arc<Hold>,
        spec: TxSpec,
        fence: &Fence,
        whose: Whose<DB>,
        once: Option<Arc<Once>>,
    ) -> Result<Self, Error> {
        if !DB::COUNTS_AT_ONCE {
            // A level that was given up just before is still counted until then.
            DB::settle(&mut connection).await.map_err(|error| failed(hold, error))?;
        }
        let around = DB::TransactionManager::get_transaction_depth(&connection);
        if around == 0 {
            return Err(failed(
                hold,
                "the connection given to be joined is in no transaction; begin one, or give a pool",
            ));
        }
        hold.check().map_err(|reason| hold.error(reason))?;
        tokio::select! {
            biased;
            set = DB::savepoint(&mut connection) => set.map_err(|error| failed(hold, error))?,
            reason = session::over(hold) => return Err(hold.error(reason)),
        }
        let patience = session::PATIENCE;
        let mut joined =
            Self { connection, hold: hold.clone(), around, open: true, behind: None, claim: None, patience };
        let needs = Needs { fence: !spec.unfenced, once: once.is_some() };
        let names = async {
            match &whose {
                Whose::Ours(pool) => fence.tables.locate(&mut *joined.connection, pool, needs).await,
                Whose::Lent => Ok(Names::default()),
                Whose::ByHand(pool) => {
                    fence.tables.by_hand(&mut *joined.connection, pool.as_ref(), needs).await
                }
            }
        };
        let Names { fence: table, once: records } = tokio::select! {
            biased;
            names = names => names.map_err(|error| failed(hold, error))?,
            reason = session::over(hold) => return Err(hold.error(reason)),
        };
        let mut may_create = DB::CREATES_WITHIN && fence.migrates();
        loop {
            if !spec.unfenced {
                tokio::select! {
                    raised = joined.raise(fence, table.clone()) => raised?,
                    reason = session::over(hold) => return Err(hold.error(reason)),
                }
            }
            let Some(once) = &once else { return Ok(joined) };
            let is_claimed = tokio::select! {
                claimed = joined.claim(once, &records, may_create, (!spec.unfenced).then_some(&*table)) => claimed?,
                reason = session::over(hold) => return Err(hold.error(reason)),
            };
            if is_claimed {
                return Ok(joined);
            }
            may_create = false;
        }
    }

    /// False when the table was missing: it is there now, and the fence row is to be raised again.
    async fn claim(
        &mut self,
        once: &Arc<Once>,
        records: &Arc<str>,
        may_create: bool,
        fence_table: Option<&str>,
    ) -> Result<bool, Error> {
        match once::claim::<DB>(&mut self.connection, None, None, records, once).await {
            Ok(claim) => {
                self.claim = claim;
                Ok(true)
            }
            Err(error) if DB::is_missing_once_table(&error) => {
                if !may_create {
                    return Err(once::no_table::<DB>(&self.hold, None));
                }
                self.go_back().await?;
                // That has undone the fence table too, if it was made just now, and to make it later would undo this one.
                if let Some(table) = fence_table
                    && let Err(sqlx::Error::Database(_)) = DB::create_table(&mut self.connection, table).await
                {
                    self.go_back().await?;
                }
                match DB::create_once_table(&mut self.connection, records).await {
                    Ok(()) => Ok(false),
                    Err(error) if DB::is_forbidden(&error) => {
                        Err(once::no_table::<DB>(&self.hold, Some(&error)))
                    }
                    // Of two that create it at once, one may fail: the next claim tells.
                    Err(sqlx::Error::Database(_)) => self.go_back().await.map(|()| false),
                    Err(error) => Err(self.judge(error)),
                }
            }
            Err(error) => Err(self.judge(error)),
        }
    }

    /// To the savepoint: a statement that has failed may have failed the transaction with it.
    async fn go_back(&mut self) -> Result<(), Error> {
        let savepoint = self.savepoint();
        DB::return_to(&mut self.connection, &savepoint).await.map_err(|error| self.judge(error))
    }

    /// Raises the rows of all paths that are locked.
    async fn raise(&mut self, fence: &Fence, table: Arc<str>) -> Result<(), Error> {
        let hold = self.hold.clone();
        let mut behind = None;
        for part in hold.parts() {
            if self.raise_one(fence, part, table.clone()).await? {
                behind = Some(part);
            }
        }
        if let Some(part) = behind.filter(|_| hold.parts().len() > 1) {
            // Looked at once more, so that the statements of ours that came after it do not count as the body's.
            self.raise_one(fence, part, table).await?;
        }
        Ok(())
    }

    /// Whether the transaction shows what was there before the last holder of the path committed.
    async fn raise_one(&mut self, fence: &Fence, hold: &Arc<Hold>, table: Arc<str>) -> Result<bool, Error> {
        let row = Row::new(hold, Uuid::new_v4(), table);
        // Nothing is read before: a snapshot taken now would hide from the body what is committed while the row is waited for.
        for tries in 0.. {
            match DB::raise_within(&mut self.connection, &row).await {
                Ok(Some(Sight::Current)) => return Ok(false),
                Ok(Some(Sight::Behind(reads))) => {
                    self.behind = Some(reads);
                    return Ok(true);
                }
                Ok(None) => {}
                Err(error)
                    if DB::CREATES_WITHIN
                        && fence.migrates()
                        && tries < 3
                        && DB::is_missing_table(&error) =>
                {
                    self.create_table(&row).await?;
                    continue;
                }
                Err(error) => return Err(self.judge(error)),
            }
            let stored = DB::look(&mut self.connection, &row.table, &row.key).await;
            let stored = stored.map_err(|error| self.judge(error))?;
            refused(hold, &row, stored.as_ref(), tries > 2)?;
            if stored.is_none() {
                // Inside of the outer transaction, since there is no other connection.
                let ready = fence::create::<DB>(&mut self.connection, &row, Within::Outer).await;
                ready.map_err(|error| match error {
                    NotReady::Failed(error) => self.judge(error),
                    error @ NotReady::NoTable(_) => not_ready::<DB>(hold, error),
                })?;
            }
        }
        Ok(false)
    }

    /// Creates the fence table as a part of the outer transaction, since there is no other connection: whoever needs it meanwhile
    /// waits for that one.
    async fn create_table(&mut self, row: &Row) -> Result<(), Error> {
        let savepoint = self.savepoint();
        // The statement that has missed it may have failed the transaction, back to the savepoint. So may two that create it at
        // once: the next look tells.
        let back = DB::return_to(&mut self.connection, &savepoint).await;
        back.map_err(|error| self.judge(error))?;
        match DB::create_table(&mut self.connection, &row.table).await {
            Err(error) if DB::is_forbidden(&error) => {
                Err(not_ready::<DB>(&self.hold, NotReady::NoTable(Some(error))))
            }
            Err(sqlx::Error::Database(_)) => {
                let back = DB::return_to(&mut self.connection, &savepoint).await;
                back.map_err(|error| self.judge(error))
            }
            created => created.map_err(|error| self.judge(error)),
        }
    }

    fn judge(&self, error: sqlx::Error) -> Error {
        if DB::ENDS_SILENTLY && DB::is_conflict(&error) {
            // All of the outer transaction is undone, and what its owner writes next takes effect by itself.
            return ended(&self.hold, error);
        }
        let error =
            if DB::is_missing_table(&error) { NotReady::NoTable(None) } else { NotReady::Failed(error) };
        not_ready::<DB>(&self.hold, error)
    }

    pub(crate) fn connection(&mut self) -> &mut DB::Connection {
        &mut self.connection
    }

    /// The driver's own kind of transaction, nested in this one.
    pub(crate) async fn nested(&mut self) -> sqlx::Result<Transaction<'_, DB>> {
        if !DB::IN_PROCESS {
            return DB::nested(&mut self.connection).await;
        }
        // Where it fails or is cut short, its driver undoes a level too many. That is ours, and the drop must not go on to
        // those around it.
        self.open = false;
        let nested = DB::nested(&mut self.connection).await?;
        self.open = true;
        Ok(nested)
    }

    /// As the driver names it.
    pub(crate) fn savepoint(&self) -> String {
        format!("_sqlx_savepoint_{}", self.around)
    }

    pub(crate) fn is_lent(&self) -> bool {
        matches!(self.connection, Outer::Lent { .. })
    }

    pub(crate) fn hold(&self) -> &Arc<Hold> {
        &self.hold
    }

    /// Releases the savepoint. That the work takes effect is decided by the outer transaction.
    pub(crate) async fn commit(&mut self) -> Result<(), Error> {
        let hold = self.hold.clone();
        // The hold stays as it is: its lock is kept, and can be lost, until the outer transaction commits.
        if let Err(reason) = hold.check() {
            return Err(hold.error(reason).with_rolled_back(self.undo().await));
        }
        if let Some(error) = self.misled().await {
            let is_undone = self.undo().await;
            return Err(if is_undone { error } else { error.with_more_standing() });
        }
        let released = tokio::select! {
            biased;
            released = self.release() => released,
            // The drop has the driver roll back.
            reason = session::over(&hold) => return Err(hold.error(reason)),
        };
        let error = match released {
            Ok(tidied) => return tidied.map_err(|error| ended(&hold, error)),
            Err(error) => error,
        };
        let failed = match &error {
            Swallowed::Error(error) => Some(error),
            Swallowed::Depth => None,
        };
        let savepoint = self.savepoint();
        let standing = tokio::select! {
            biased;
            standing = standing::<DB>(&mut self.connection, &savepoint, failed) => standing,
            _ = session::over(&hold) => Standing::Unknown,
        };
        match standing {
            Standing::Intact => Err(undone::<DB>(&mut self.connection, &hold, error).await),
            Standing::Gone | Standing::Unknown => Err(match error {
                Swallowed::Error(error) => ended(&hold, error),
                error @ Swallowed::Depth => ended(&hold, error),
            }),
        }
    }

    /// What to tell when the body has read what was there before its lock.
    pub(crate) async fn misled(&mut self) -> Option<Error> {
        let since = self.behind.take()?;
        let error = misled::<DB>(&mut self.connection, &self.hold, since).await;
        if let Some(Error::NotCommitted { .. }) = error {
            // Nothing runs on the connection, which has just answered: a busy server is waited for.
            self.patience = session::RESTORE;
        }
        error
    }

    /// Returns to the savepoint: whether all that was done since is known to be undone. The outer transaction is
    /// somebody else's, so a statement that still runs is not ended for it.
    pub(crate) async fn undo(&mut self) -> bool {
        let (savepoint, patience) = (self.savepoint(), self.patience);
        let mut is_undone = false;
        let undo = async {
            let levels = self.levels().await?.min(1);
            // What is left deeper, the drop sees to.
            is_undone = unwind::<DB>(&mut self.connection, self.around + 1)
                && returned::<DB>(&mut self.connection, &savepoint).await == Standing::Intact
                && DB::has_undone_all(&mut self.connection).await?;
            if is_undone && levels == 1 {
                DB::tidy(&mut self.connection, &savepoint).await?;
            }
            Ok::<_, sqlx::Error>(())
        };
        // What comes after it is undone changes nothing about that.
        let _ = tokio::time::timeout(patience, undo).await;
        is_undone
    }

    /// The inner result is that of what is left to do once its work is a part of the outer transaction.
    async fn release(&mut self) -> Result<sqlx::Result<()>, Swallowed> {
        if self.levels().await.map_err(Swallowed::Error)? != 1 {
            return Err(Swallowed::Depth);
        }
        let savepoint = self.savepoint();
        DB::release(&mut self.connection, &savepoint).await.map_err(Swallowed::Error)?;
        // Else there is still a level to be counted down.
        self.open = DB::COUNTS_AT_ONCE;
        Ok(DB::tidy(&mut self.connection, &savepoint).await)
    }

    /// How many levels are open, from its own on.
    async fn levels(&mut self) -> sqlx::Result<usize> {
        DB::settle(&mut self.connection).await?;
        let depth = DB::TransactionManager::get_transaction_depth(&self.connection);
        let levels = depth.saturating_sub(self.around);
        // None: a BEGIN inside was cut short, and the driver has undone a level too many.
        self.open &= levels > 0;
        Ok(levels)
    }
}

/// The error for a transaction that has read from its old snapshot `since` it got `hold`.
pub(super) async fn misled<DB: Database>(
    connection: &mut DB::Connection,
    hold: &Arc<Hold>,
    since: Reads,
) -> Option<Error> {
    let has_read = tokio::select! {
        biased;
        has_read = DB::has_read(connection, since) => has_read,
        reason = session::over(hold) => return Some(hold.error(reason)),
    };
    match has_read {
        Ok(false) => None,
        Ok(true) => Some(not_committed(hold, BEHIND)),
        Err(error) => Some(failed(hold, error)),
    }
}

/// For a call that is handed the connection of `outer`, and does not join it: raises its fence rows there. The body takes the connection
/// away, so `outer` asks at its own end what was read.
#[cfg(feature = "mysql")]
pub(crate) async fn watch_snapshot<DB: Database>(
    connection: &mut DB::Connection,
    hold: &Arc<Hold>,
    outer: &super::Running<DB>,
    fence: &Fence,
) -> Result<(), Error> {
    const FENCED: TxSpec = TxSpec { isolation: None, unfenced: false, requires_new: false };
    let Some(Row { table, .. }) = outer.row.as_ref().filter(|_| !hold.kind().is_shared()) else {
        return Ok(());
    };
    // First the rows: to raise a missing one locks the gap, in which calls on other new paths would wait.
    for part in hold.parts() {
        let row = Row::new(part, Uuid::nil(), table.clone());
        match fence::create::<DB>(connection, &row, Within::Outer).await {
            Err(NotReady::Failed(error)) if DB::is_conflict(&error) => return Err(ended(hold, error)),
            created => created.map_err(|error| not_ready::<DB>(hold, error))?,
        }
    }
    let whose = Whose::Ours(outer.pool().clone());
    let mut joined = Joined::<DB>::begin(Outer::Given(connection), hold, FENCED, fence, whose, None).await?;
    if let Some(since) = joined.behind.take() {
        outer.behind.get_or_init(|| since);
    }
    joined.commit().await
}

const BEHIND: &str = "the body has read what was there before its lock: the transaction that it has joined had read something \
                      before, goes on showing what was committed by then, and another holder of the lock has committed since. \
                      Run the outer transaction again. It does not happen where that one is at READ COMMITTED \
                      (`transactional(isolation = \"read committed\")`, or `SET TRANSACTION ISOLATION LEVEL READ COMMITTED` \
                      before a BEGIN by hand), nor where the body reads with FOR UPDATE";

/// Queues the rollback to the savepoint, ahead of whatever the outer transaction does next.
impl<DB: Database> Drop for Joined<'_, DB> {
    fn drop(&mut self) {
        if !self.open {
            return;
        }
        // One that was begun inside and forgotten is still counted; where the count lags behind, it cannot be used.
        let depth = DB::TransactionManager::get_transaction_depth(&self.connection);
        let levels = if DB::COUNTS_AT_ONCE { depth.saturating_sub(self.around) } else { 1 };
        for _ in 0..levels {
            DB::TransactionManager::start_rollback(&mut self.connection);
        }
    }
}
