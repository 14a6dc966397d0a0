//! Begins a call's own transaction: takes a connection, runs BEGIN, advances the fence rows and
//! claims the `once` key.

use std::{sync::Arc, time::Duration};

use sqlx::{Pool, pool::PoolConnection};
use tokio::{runtime::Handle, sync::oneshot::Sender};
use uuid::Uuid;

use super::{
    Tx, TxSpec,
    abort::Running,
    database::{Database, Driver, Limits},
    fence::{self, CLOSED, Fence, NotReady, Row, Stored},
    function::{Arguments, Called, Version},
    once::{self, Claim, Claimed, Once},
    rollback,
    row_wait::{RowWait, TimeLeft},
    run_to_completion::RunToCompletion,
    session::{self, OwnTransaction, Phase},
    tables::{Names, Needs, pool_id},
};
use crate::{
    background::{clock::Tick, thread::Background},
    backoff::{Backoff, jitter},
    error::{Cause, Error, code::is_outage},
    hold::Hold,
};

/// The work between taking a connection and running the body.
pub(crate) struct Begin<DB: Database> {
    pub(crate) pool: Pool<DB>,
    pub(crate) hold: Arc<Hold>,
    pub(crate) spec: TxSpec,
    pub(crate) background: Arc<Background>,
    pub(crate) fence: Arc<Fence>,
    /// How long zklock still waits for the reply to COMMIT after the lock has timed out.
    pub(crate) grace: Duration,
    /// The idempotency key to claim, if the call has `once`.
    pub(crate) once: Option<Arc<Once>>,
    /// If this is set, a fence row that stays locked fails the attempt with `Error::Busy`.
    pub(crate) row_wait: Option<RowWait>,
}

/// The connection for a call's own transaction. Pass it to [`Begin::on`] before any other await.
pub(crate) enum Connected<DB: Database> {
    /// The call has a transaction lock, so its transaction is already open.
    Begun(Box<Begun<DB>>),
    Idle(PoolConnection<DB>),
}

impl<DB: Database> Connected<DB> {
    /// Returns the connection that has taken the lock `hold`, or else waits for one from `pool`.
    pub(crate) async fn to(pool: &Pool<DB>, hold: &Arc<Hold>, fence: &Fence) -> Result<Self, Error> {
        if Handle::try_current().is_err() {
            let advice = "a transaction needs a Tokio runtime; call this function from within one";
            return Err(failed(hold, sqlx::Error::InvalidArgument(advice.to_owned())));
        }
        match hold.take_transaction() {
            Some(begun) => Ok(Self::Begun(Box::new(begun))),
            None => Box::pin(fence.shortages.connection(pool, hold)).await.map(Self::Idle),
        }
    }
}

/// An open transaction in which the call has already acquired its lock and written its fencing
/// token. The lock is released when the transaction ends.
#[derive(Debug)]
pub(crate) struct Begun<DB: Driver> {
    pub(super) connection: PoolConnection<DB>,
    pub(super) writer: Uuid,
    pub(super) identity: DB::Identity,
    /// Whether the transaction has also inserted the `once` record.
    pub(super) is_claimed: bool,
}

/// The outcome of a transaction's first statements.
enum Started<'a> {
    Ready,
    /// The fence row of this lock is missing or rejects its token.
    Refused(&'a Arc<Hold>, &'a Row),
    /// zklock's PostgreSQL function did not run, so the transaction must begin again without it.
    NoFunction(Called),
}

/// The channel that carries the new transaction to the caller. If the caller is gone, the `Tx` is
/// dropped in the channel and rolls back.
type Reply<DB> = Sender<Result<Tx<'static, DB>, Error>>;

impl<DB: Database> Begin<DB> {
    /// Begins the transaction, advances the fence rows and claims the `once` key.
    ///
    /// The work continues if the caller is dropped, and the lock is then held until the transaction has
    /// been rolled back. If BEGIN were cancelled halfway, the connection could return to the pool with
    /// an open transaction that nothing would end.
    pub(crate) async fn on<'a>(self, connected: Connected<DB>) -> Result<Tx<'a, DB>, Error> {
        let hold = self.hold.clone();
        let begun = RunToCompletion::new(Handle::current(), |reply| self.run(connected, reply)).await;
        begun.unwrap_or_else(|| Err(failed(&hold, "the Tokio runtime is shutting down")))
    }

    async fn run(self, connected: Connected<DB>, reply: Reply<DB>) {
        let mut connection = match connected {
            Connected::Idle(connection) => connection,
            Connected::Begun(begun) => {
                debug_assert!(!self.spec.unfenced);
                let Begun { connection, writer, identity, is_claimed } = *begun;
                // The attempt that acquired the lock has already looked up the names of zklock's tables.
                let names = self.fence.tables.of(&self.pool);
                let session = self.session(connection, &names, Some((writer, identity)));
                return self.start_and_reply(session, &names, Some(is_claimed), reply).await;
            }
        };
        let needs = Needs { fence: !self.spec.unfenced, once: self.once.is_some() };
        let names = tokio::select! {
            biased;
            names = self.fence.tables.locate(&mut *connection, &self.pool, needs) => names.map_err(|error| self.to_error(error)),
            reason = session::over(&self.hold) => Err(self.hold.error(reason)),
        };
        match names {
            Ok(names) => {
                self.start_and_reply(self.session(connection, &names, None), &names, None, reply).await;
            }
            Err(error) => {
                connection.close_on_drop();
                let _ = reply.send(Err(error));
            }
        }
    }

    fn session(
        &self,
        connection: PoolConnection<DB>,
        names: &Names,
        identified: Option<(Uuid, DB::Identity)>,
    ) -> Box<OwnTransaction<DB>> {
        let table = (!self.spec.unfenced).then(|| names.fence.clone());
        let running = Running::new(&self.pool, &self.hold, &self.background, table, identified);
        Box::new(OwnTransaction::new(connection, running, &self.hold, self.grace))
    }

    /// Sets up the transaction, and sends it or the error to the caller. `is_claimed` is `Some` if
    /// the lock was acquired inside this transaction.
    async fn start_and_reply(
        &self,
        mut session: Box<OwnTransaction<DB>>,
        names: &Names,
        is_claimed: Option<bool>,
        reply: Reply<DB>,
    ) {
        let start = async {
            match is_claimed {
                Some(is_claimed) => self.continue_begun(&mut session, &names.once, is_claimed).await,
                None => self.start(&mut session, &names.once).await,
            }
        };
        let begun = tokio::select! {
            biased;
            begun = start => begun,
            reason = session::over(&self.hold) => {
                // The lock was lost or timed out. Send the error first, so that the caller does not
                // have to wait for the rollback. The lock is not released until the rollback has
                // finished.
                let _ = reply.send(Err(self.hold.error(reason)));
                return rollback::clean_up(session).await;
            }
        };
        match begun {
            Ok(()) => {
                debug_assert!(session.phase == Phase::Open && session.claim.is_some() == self.once.is_some());
                if session.claim.is_some() {
                    self.fence.once_tables.insert(&self.pool);
                }
                if let Some(claim) = session.claim.as_ref().filter(|claim| claim.once.keep.is_some()) {
                    once::clean_up_soon(&self.pool, &claim.table);
                }
                let _ = reply.send(Ok(Tx::own(session)));
            }
            Err(error) => {
                // After a failover, this connection may stay on a standby while new ones reach the primary.
                if let Error::Database { source, .. } = &error
                    && source.inner().downcast_ref().is_some_and(is_outage)
                {
                    session.running().discard_connection();
                }
                rollback::clean_up(session).await;
                let _ = reply.send(Err(error));
            }
        }
    }

    /// Finishes setting up a transaction in which the lock was acquired. Unlike `start`, this never
    /// rolls back to retry, because ending the transaction would release the lock.
    async fn continue_begun(
        &self,
        session: &mut OwnTransaction<DB>,
        records: &Arc<str>,
        is_claimed: bool,
    ) -> Result<(), Error> {
        session.enter(Phase::Open);
        self.hold.check().map_err(|reason| self.hold.error(reason))?;
        let Some(once) = &self.once else { return Ok(()) };
        let connection = session.connection()?;
        let claim = if is_claimed {
            Claim::first::<DB>(connection, records, once)
        } else {
            let claim = once::claim::<DB>(connection, None, None, records, once).await;
            claim
                .and_then(|claim| claim.ok_or(sqlx::Error::RowNotFound))
                .map_err(|error| self.to_error(error))?
        };
        session.claim = Some(claim);
        Ok(())
    }

    /// Runs BEGIN and the first statements, and retries after a conflict or a missing table or row.
    async fn start(&self, session: &mut OwnTransaction<DB>, records: &Arc<str>) -> Result<(), Error> {
        let mut backoff = CONFLICT_BACKOFF;
        let running = session.running().clone();
        if DB::ONE_WRITER {
            session.turn = self.fence.writers.turn(pool_id(&self.pool)).await;
        }
        let mut changed = 0;
        let mut conflicts = 0;
        let mut may_call = true;
        let (mut row_wait, time_left) = (self.row_wait, TimeLeft::of(&self.hold, self.row_wait));
        // Read this flag before claiming the `once` key, because a concurrent call may be creating
        // the table for the first time.
        let had_once_table = self.once.is_some() && self.fence.once_tables.contains(&self.pool);
        loop {
            // The lock may have been lost while this call waited for a connection.
            self.hold.check().map_err(|reason| self.hold.error(reason))?;
            session.enter(Phase::Busy);
            let function = self.prepare(session, &running, may_call, &mut row_wait).await?;
            time_left.restore(&self.hold)?;
            let limits_set = Tick::now();
            let limits = self.limits(function.is_some(), row_wait);
            let began = DB::begin(session.connection()?, &running.identity, limits).await;
            if DB::ONE_WRITER && row_wait.is_some() && began.as_ref().is_err_and(DB::is_wait_over) {
                return Err(self.busy());
            }
            began.map_err(|error| self.to_error(error))?;
            session.enter(Phase::Open);
            match self.first_statements(session, &running, records, function).await {
                Ok(Started::Ready) if DB::must_lock_first(&running.identity, running.rows()) => {
                    self.undo(session).await?;
                }
                Ok(Started::Ready) if DB::IN_PROCESS || limits_set.elapsed() < SERVER_MARGIN => {
                    return time_left.restore(&self.hold);
                }
                Ok(Started::Ready) => return Ok(()),
                // `row_wait` has run out, but the wait may have been for another database lock, such
                // as that of a cleanup of old fence rows or of a tenant with the same path. The next
                // iteration checks the rows, and has no limit if they are free.
                Err(error) if !DB::ONE_WRITER && row_wait.is_some() && DB::is_wait_over(&error) => {
                    self.undo(session).await?;
                    row_wait = Some(RowWait::AGAIN);
                }
                Ok(Started::NoFunction(called)) => {
                    may_call = false;
                    self.fence.record_call(&self.pool, called);
                    self.undo(session).await?;
                }
                Ok(Started::Refused(hold, row)) => {
                    changed += 1;
                    self.undo(session).await?;
                    self.on_refusal(session, hold, row, changed > 3).await?;
                }
                Err(error) if DB::is_missing_once_table(&error) && changed < 3 => {
                    changed += 1;
                    self.undo(session).await?;
                    if had_once_table {
                        self.fence.once_tables.report_missing(&self.pool, records);
                    }
                    self.create_once_table(session, records).await?;
                }
                // The fence table was dropped after `prepare` saw it. Forget its rows, so that the
                // next iteration creates them again.
                Err(error) if DB::is_missing_table(&error) && running.row.is_some() && changed < 3 => {
                    changed += 1;
                    self.undo(session).await?;
                    running.rows().for_each(|row| self.fence.forget(&self.pool, row));
                    self.fence.record_call(&self.pool, Called::Missing);
                }
                // At REPEATABLE READ and SERIALIZABLE, the database fails one of two transactions
                // that write the same row. The body has not run yet, so it is safe to retry.
                Err(error) if DB::is_conflict(&error) && conflicts < MAX_CONFLICTS => {
                    self.undo(session).await?;
                    conflicts += 1;
                    let half = backoff.next_pause();
                    let pause = half + jitter(half);
                    tracing::warn!(
                        target: "zklock", path = %self.hold.path(), %error, conflicts, ?pause,
                        "another transaction conflicted with this one on `zklock_fence` or on the `once` \
                         record; zklock is retrying BEGIN, and no action is needed"
                    );
                    tokio::time::sleep(pause).await;
                }
                Err(error) => return Err(self.to_error(error)),
            }
        }
    }

    /// Reads a fence row whose update had no effect, to learn why. Returns `Ok` if the transaction
    /// should begin again, because the row was missing or would now accept the token of `hold`.
    async fn on_refusal(
        &self,
        session: &mut OwnTransaction<DB>,
        hold: &Hold,
        row: &Row,
        is_last_try: bool,
    ) -> Result<(), Error> {
        let stored = DB::read_row(session.connection()?, &row.table, &row.key).await;
        let stored = stored.map_err(|error| failed(&self.hold, error))?;
        if is_last_try && stored.as_ref().is_none_or(|stored| row.may_follow(stored)) {
            let checked = DB::check_row_security(session.connection()?, &row.table).await;
            checked.map_err(|error| failed(&self.hold, error))?;
        }
        refused(hold, row, stored.as_ref(), is_last_try)?;
        if stored.as_ref().is_some_and(|stored| row.has_alias_of(stored)) {
            // The row has the lock store's second id (`Row::alias`). Read the ids of all paths at
            // once, because the number of retries is limited.
            let mut rows: Vec<_> = session.running().rows().cloned().collect();
            for row in &mut rows {
                let stored = DB::read_row(session.connection()?, &row.table, &row.key).await;
                if let Some(stored) = stored.map_err(|error| failed(&self.hold, error))? {
                    row.use_id_of(&stored);
                }
            }
            // If an id changes a second time, the retries run out and the call fails.
            let _ = session.running().rows_with_stored_ids.set(rows);
        }
        if stored.is_none() {
            // Either the database function could not create the fence row, or the periodic cleanup
            // has deleted it. The rows of this call's other paths may be gone too, so remove all of
            // them from the cache of existing rows. Then create this row.
            session.running().rows().for_each(|row| self.fence.forget(&self.pool, row));
            let ready = self.fence.prepare(session.connection()?, &self.pool, row).await;
            ready.map_err(|error| not_ready::<DB>(&self.hold, error))?;
        }
        Ok(())
    }

    /// Does the work that must precede BEGIN, which is to create the fence rows that the transaction
    /// cannot create itself. Returns the version of the database function to call, if any.
    /// If this method has found the rows free, it clears `row_wait`.
    async fn prepare(
        &self,
        session: &mut OwnTransaction<DB>,
        running: &Running<DB>,
        may_call: bool,
        row_wait: &mut Option<RowWait>,
    ) -> Result<Option<Version>, Error> {
        let Some(row) = &running.row else { return Ok(None) };
        let connection = session.connection()?;
        let searched = self.fence.local.search_if_new(connection, &self.pool, row.ensemble).await;
        searched.map_err(|error| self.to_error(error))?;
        let not_ready = |error| not_ready::<DB>(&self.hold, error);
        let function = if may_call {
            self.fence.function(connection, &self.pool, row).await.map_err(not_ready)?
        } else {
            None
        };
        // The function creates the row of the first path, unless the isolation level forbids that.
        let creates_row = function.is_some() && !self.fence.has_snapshot(&self.pool, self.spec.isolation);
        // `Limits::row_wait` limits the wait without a round trip, but only for the current version
        // of the function or for the UPDATE of one row. Other cases need the separate check below. On
        // SQLite, the limit covers BEGIN, which locks all rows.
        let is_covered = self.hold.parts().len() == 1
            && function == DB::HAS_FUNCTION.then_some(Version::Current)
            && (creates_row || self.fence.knows(&self.pool, row));
        if let Some(wait) = row_wait.take_if(|wait| !DB::ONE_WRITER && (wait.was_locked || !is_covered)) {
            match DB::are_free(connection, &running.rows().collect::<Vec<_>>(), wait.limit).await {
                // The later statements deal with a missing table, or report the error.
                Ok(true) | Err(sqlx::Error::Database(_)) => {}
                Ok(false) => {
                    // With `autocommit = 0`, the check has begun a transaction on MySQL.
                    if !DB::CHECK_KEEPS_LOCKS || DB::plain_rollback(connection).await.is_ok() {
                        session.enter(Phase::Idle);
                    }
                    return Err(self.busy());
                }
                Err(error) => return Err(self.to_error(error)),
            }
        }
        let rows = running.rows().skip(usize::from(creates_row)).collect();
        self.fence.prepare_all(connection, &self.pool, rows).await.map_err(not_ready)?;
        Ok(function)
    }

    /// Advances the fence rows, if the transaction is fenced, and claims the idempotency key, if
    /// there is one.
    async fn first_statements<'r>(
        &'r self,
        session: &mut OwnTransaction<DB>,
        running: &'r Running<DB>,
        records: &Arc<str>,
        function: Option<Version>,
    ) -> sqlx::Result<Started<'r>> {
        let Ok(connection) = session.connection() else { return Err(sqlx::Error::PoolClosed) };
        let identity = &running.identity;
        let mut rows = self.hold.parts().iter().zip(running.rows());
        let first = rows.next();
        let row = first.map(|(_, row)| row);
        let is_advanced = if let Some((row, version)) = row.zip(function) {
            let row = &self.fence.with_server_table(&self.pool, row);
            let once = self.once.as_deref().map(|once| (&**records, once));
            let called =
                match DB::call_function(connection, identity, Arguments { version, row, once }).await? {
                    // The row was prepared before BEGIN, so it has rejected the token or was deleted since.
                    Called::HasSnapshot if self.fence.has_snapshot(&self.pool, self.spec.isolation) => {
                        Called::Ran(Claimed::Refused)
                    }
                    called => called,
                };
            match (called, &self.once) {
                (Called::Ran(claimed), None) => claimed != Claimed::Refused,
                (Called::Ran(claimed), Some(once)) => {
                    session.claim = once::finish_claim::<DB>(connection, claimed, records, once).await?;
                    session.claim.is_some()
                }
                (called, _) => return Ok(Started::NoFunction(called)),
            }
        } else if let Some(once) = &self.once {
            let claim = once::claim::<DB>(connection, Some(identity), row, records, once).await?;
            let is_claimed = claim.is_some();
            session.claim = claim;
            is_claimed
        } else if let Some(row) = row {
            DB::advance(connection, Some(identity), row).await?
        } else {
            DB::identify(connection, identity).await?;
            true
        };
        if !is_advanced {
            // Only a fence row can reject the transaction, so `first` is always `Some` here.
            return first.map(|(hold, row)| Started::Refused(hold, row)).ok_or(sqlx::Error::RowNotFound);
        }
        let (holds, rows): (Vec<_>, Vec<_>) = rows.unzip();
        let Ok(connection) = session.connection() else { return Err(sqlx::Error::PoolClosed) };
        let refused = fence::advance_all::<DB>(connection, identity, &rows).await?;
        Ok(refused.map_or(Started::Ready, |index| Started::Refused(holds[index], rows[index])))
    }

    /// Creates the `zklock_once` table. No transaction may be open on the session.
    async fn create_once_table(&self, session: &mut OwnTransaction<DB>, table: &str) -> Result<(), Error> {
        if !self.fence.migrates() {
            return Err(once::no_table::<DB>(&self.hold, None));
        }
        match DB::create_once_table(session.connection()?, table).await {
            Err(error) if DB::is_forbidden(&error) => Err(once::no_table::<DB>(&self.hold, Some(&error))),
            // Two processes that create the table concurrently can both fail on a conflict in the
            // system catalog. The next claim shows whether the table exists.
            Ok(()) | Err(sqlx::Error::Database(_)) => Ok(()),
            Err(error) => Err(failed(&self.hold, error)),
        }
    }

    /// Rolls back, and keeps the connection for the next attempt.
    async fn undo(&self, session: &mut OwnTransaction<DB>) -> Result<(), Error> {
        // Drop the claim on the idempotency key, because the rollback removes the key's record.
        // Otherwise the key would stay marked as in use, and the retry could be mistaken for a
        // nested call with the same key.
        session.claim = None;
        let running = session.running().clone();
        let connection = session.connection()?;
        let undone = async {
            DB::clear_interrupt(connection).await?;
            DB::roll_back(connection).await
        };
        undone.await.map_err(|error| failed(&self.hold, error))?;
        let restored = DB::restore(session.connection()?, &running.identity).await;
        restored.map_err(|error| failed(&self.hold, error))
    }

    fn limits(&self, calls_function: bool, row_wait: Option<RowWait>) -> Limits {
        Limits {
            remaining: self.hold.remaining(),
            grace: self.grace,
            isolation: self.spec.isolation,
            fenced: !self.spec.unfenced,
            calls_function,
            row_wait: row_wait.map(|wait| wait.limit),
        }
    }

    fn busy(&self) -> Error {
        Error::Busy { path: self.hold.path().clone(), waited: Duration::ZERO, holder: None }
    }

    /// Converts a failed statement's error. If the lock has timed out or was lost, that is the
    /// likely cause, so it is reported instead.
    fn to_error(&self, error: sqlx::Error) -> Error {
        match self.hold.check() {
            Ok(()) => failed(&self.hold, error),
            Err(reason) => self.hold.error(reason),
        }
    }
}

/// How far the lock's deadline may be postponed after BEGIN, to make up for the wait at the fence
/// rows. PostgreSQL's `transaction_timeout` is already running then, and is 500 ms later than the end
/// of the grace period.
const SERVER_MARGIN: Duration = Duration::from_millis(400);
/// How many times BEGIN is retried after a serialization failure or deadlock. The pauses add up to
/// a few seconds.
const MAX_CONFLICTS: u32 = 12;
/// Half of each pause between those retries. The other half is random, so that two conflicting
/// transactions do not retry at the same moment.
const CONFLICT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(320));

/// Decides what to do about a fence row that was not advanced, given its `stored` contents. Returns
/// `Ok` if the caller should retry, and otherwise the error to report.
pub(crate) fn refused(
    hold: &Hold,
    row: &Row,
    stored: Option<&Stored>,
    is_last_try: bool,
) -> Result<(), Error> {
    let path = hold.path().clone();
    match stored {
        None if is_last_try => Err(failed(
            hold,
            "the lock's row was deleted repeatedly while the transaction was beginning; check what else \
             deletes from `zklock_fence`",
        )),
        None => Ok(()),
        Some(stored) if stored.ensemble != row.ensemble && !row.has_alias_of(stored) => {
            Err(Error::ForeignFence {
                path,
                theirs: stored.ensemble_name(),
                ours: hold.token().ensemble().to_string(),
            })
        }
        Some(stored) if stored.token == CLOSED => Err(Error::ForeignFence {
            path,
            theirs: "(the ensemble that adopted all fence rows)".to_owned(),
            ours: hold.token().ensemble().to_string(),
        }),
        Some(stored) if row.may_follow(stored) && !is_last_try => Ok(()),
        Some(_) => Err(Error::Fenced { path }),
    }
}

pub(crate) fn not_ready<DB: Database>(hold: &Hold, error: NotReady) -> Error {
    match error {
        // A missing table is a configuration error, because retrying the call would not help.
        NotReady::NoTable(why) => {
            let why = why.map(|error| format!(" and may not be created ({error})")).unwrap_or_default();
            Error::config(format!(
                "the table `zklock_fence` is missing{why}, so the transaction under lock \"{}\" did \
                 not start; create it once with: {}",
                hold.path(),
                DB::FENCE_TABLE
            ))
        }
        NotReady::Failed(error) => failed(hold, error),
    }
}

pub(crate) fn failed(hold: &Hold, error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Database { path: hold.path().clone(), source: Cause::new(error) }
}
