//! Repeats BEGIN and a transaction's first statements until they succeed. Between two attempts, this
//! module rolls back and creates any missing table or fence row. The body has not run yet, so a retry is safe.

use std::{sync::Arc, time::Duration};

use super::{
    Begin,
    decision::{BeginResult, Decision, Remedy, Retries, ServerLimits, Setting, Symptoms},
    errors::{NotBegun, not_ready, refused},
    statements::Started,
};
use crate::{
    background::clock::Tick,
    backoff::jitter,
    boxed::outlined,
    error::Error,
    hold::Hold,
    kind::Kind,
    observe::log,
    transaction::{
        driver::{Database, Limits, entry::Entered, symptoms},
        errors::failed,
        fence::{
            row_wait::{RowWait, TimeLeft},
            unused,
        },
        fence_row::Row,
        once::{
            Claim,
            vanished::{is_in_usual_database, vanished_table},
        },
        own::{
            running::Running,
            transaction::{OwnTransaction, Phase},
        },
        pool::create_table::{NotReady, Table},
    },
};

impl<DB: Database> Begin<DB> {
    /// Runs BEGIN and the first statements, and retries after a conflict or a missing table or row.
    pub(super) async fn start(
        &self,
        transaction: &mut OwnTransaction<DB>,
        records: &Arc<str>,
        mut row_wait: Option<RowWait>,
    ) -> Result<(), NotBegun> {
        let running = transaction.running().clone();
        let time_left = TimeLeft::of(&self.hold, self.row_wait);
        if DB::ONE_WRITER {
            self.take_writers_turn(transaction).await?;
        }

        let mut retries = Retries::new(self.setting(&running));
        let mut has_used_once_table = false;

        loop {
            // The lock may have been lost while this call waited for a connection.
            self.hold.check().map_err(|reason| self.hold.error(reason))?;
            transaction.enter(Phase::Busy);

            let calls_function =
                self.prepare(transaction, &running, retries.may_call_function(), &mut row_wait).await?;
            time_left.restore(&self.hold)?;

            let limits_set = Tick::now();
            let limits = self.limits(calls_function, row_wait, &time_left);
            // A wait inside BEGIN must be short, because only closing the connection could end it. The row must also
            // show the outcome after a broken connection, which it cannot if an earlier transaction had the same token.
            let early_row = running.rows().next().filter(|_| row_wait.is_some() && !self.hold.is_nested());
            let began = DB::begin(transaction.connection()?, &running.identity, limits, early_row).await;
            if DB::ONE_WRITER && row_wait.is_some() && began.as_ref().is_err_and(symptoms::is_wait_over) {
                return Err(NotBegun::Blocked);
            }
            began.map_err(|error| self.to_error(error))?;
            transaction.enter(Phase::Open);
            running.set_round_trip(limits_set.elapsed());
            *self.state.round_trip.lock() = limits_set.elapsed();

            let (connection, claim) = transaction.connection_and_claim()?;
            let statements =
                Box::pin(self.first_statements(connection, claim, &running, records, calls_function));
            let started = self.allow_for_key(statements).await;
            if let Ok(Started::Again(entered)) = started {
                self.state.record_entry(entered);
            }

            let remedy =
                match retries.decide(self.outcome(started, transaction, limits, limits_set.elapsed())) {
                    Decision::Run => return Ok(()),
                    Decision::RestoreTimeAndRun => return Ok(time_left.restore(&self.hold)?),
                    Decision::KeyInUse => return Err(NotBegun::KeyInUse),
                    Decision::Fail(error) => return Err(self.to_error(error).into()),
                    Decision::Retry(remedy) => remedy,
                };

            self.undo(transaction).await?;
            match remedy {
                Remedy::Nothing => {}
                Remedy::CheckRows => row_wait = Some(RowWait::AGAIN),
                Remedy::ExamineRow { row: (hold, row), is_last_try } => {
                    self.on_refusal(transaction, hold, row, is_last_try).await?;
                }
                Remedy::CreateOnceTable if has_used_once_table => {
                    return Err(vanished_table(self.hold.path()).into());
                }
                Remedy::CreateOnceTable => {
                    has_used_once_table = outlined(self.create_once_table(transaction, records)).await?;
                }
                Remedy::ForgetRows => {
                    for row in running.rows() {
                        self.state.forget_row(row);
                    }
                    self.state.record_entry(Entered::Missing);
                }
                Remedy::Pause { error, conflicts, at_least } => {
                    let pause = at_least + jitter(at_least);
                    log!(warn: path = %self.hold.path(), %error, conflicts, ?pause,
                        "another transaction conflicted with this one on `zklock_fence` or on the `once` \
                         record; zklock is retrying BEGIN, and no action is needed");
                    tokio::time::sleep(pause).await;
                }
            }
        }
    }

    fn setting(&self, running: &Running<DB>) -> Setting {
        let server_limits = match (DB::IN_PROCESS, DB::LIMITS_TOTAL_TIME) {
            (true, _) => ServerLimits::None,
            (false, false) => ServerLimits::EachStatement,
            (false, true) => ServerLimits::WholeTransaction,
        };
        Setting { server_limits, is_fenced: running.row.is_some(), has_key: self.once.is_some() }
    }

    /// Gathers the facts about an attempt, which has ended `elapsed` after its `limits` were set.
    fn outcome<'r>(
        &self,
        started: sqlx::Result<Started<'r>>,
        transaction: &OwnTransaction<DB>,
        limits: Limits,
        elapsed: Duration,
    ) -> BeginResult<(&'r Hold, &'r Row), sqlx::Error> {
        match started {
            Ok(Started::Ready) => BeginResult::Ready {
                elapsed,
                is_key_new: transaction.claim.as_ref().is_some_and(Claim::is_first),
            },
            Ok(Started::Again(Entered::OldSnapshot)) => BeginResult::OldSnapshot,
            Ok(Started::Again(_)) => BeginResult::NoFunction,
            Ok(Started::Refused(hold, row)) => BeginResult::Refused((hold, row)),
            Err(error) => {
                let symptoms = Symptoms {
                    is_key_wait_over: matches!(error, sqlx::Error::Database(_))
                        && self.once.is_some()
                        && limits.remaining.is_some_and(|limit| elapsed >= limit)
                        && self.hold.check().is_ok(),
                    is_row_wait_over: !DB::ONE_WRITER
                        && limits.row_wait.is_some()
                        && symptoms::is_wait_over(&error),
                    lacks_once_table: symptoms::is_missing_once_table(&error),
                    lacks_table: symptoms::is_missing_table(&error),
                    is_conflict: symptoms::is_conflict(&error),
                };
                BeginResult::Failed(error, symptoms)
            }
        }
    }

    /// Reads a fence row whose update had no effect, to learn why. Returns `Ok` if the transaction
    /// should begin again, because the row was missing or would now accept the token of `hold`.
    async fn on_refusal(
        &self,
        transaction: &mut OwnTransaction<DB>,
        hold: &Hold,
        row: &Row,
        is_last_try: bool,
    ) -> Result<(), Error> {
        let stored = DB::read_row(transaction.connection()?, &row.table, &row.key).await;
        let stored = stored.map_err(|error| failed(&self.hold, error))?;

        if !is_last_try && stored.as_ref().is_some_and(|stored| unused::is_foreign(row, stored)) {
            // Check all paths at once, because the number of retries is limited.
            for row in transaction.running().clone().rows() {
                let checked = unused::read_or_delete::<DB>(transaction.connection()?, row).await;
                checked.map_err(|error| failed(&self.hold, error))?;
                self.state.forget_row(row);
            }
            return Ok(());
        }

        if is_last_try && stored.as_ref().is_none_or(|stored| row.may_follow(stored)) {
            let checked = DB::check_row_security(transaction.connection()?, &row.table).await;
            checked.map_err(|error| failed(&self.hold, error))?;
        }
        refused(hold, row, stored.as_ref(), is_last_try)
            .inspect_err(|_| self.state.owners.forget_accepted())?;

        if stored.as_ref().is_some_and(|stored| row.has_alias_of(stored)) {
            // The row has the lock store's second id (`Row::alias`). Read the ids of all paths at
            // once, because the number of retries is limited.
            let mut rows: Vec<_> = transaction.running().rows().cloned().collect();
            for row in &mut rows {
                let stored = DB::read_row(transaction.connection()?, &row.table, &row.key).await;
                if let Some(stored) = stored.map_err(|error| failed(&self.hold, error))? {
                    row.use_id_of(&stored);
                }
            }
            // If an id changes a second time, the retries run out and the call fails.
            let _ = transaction.running().rows_with_stored_ids.set(rows);
        }

        if stored.is_none() {
            // Either the database function could not create the fence row, or the periodic cleanup
            // has deleted it. The rows of this call's other paths may be gone too, so remove all of
            // them from the cache of existing rows. Then create this row.
            for row in transaction.running().rows() {
                self.state.forget_row(row);
            }
            let ready = outlined(self.state.prepare_row::<DB>(transaction.connection()?, row)).await;
            ready.map_err(|error| not_ready::<DB>(&self.hold, error))?;
        }
        Ok(())
    }

    /// Creates the `zklock_once` table, unless this process has used it before. Returns `true` if it has, in which case
    /// the next attempt must find the table. No transaction may be open on the connection.
    async fn create_once_table(
        &self,
        transaction: &mut OwnTransaction<DB>,
        table: &str,
    ) -> Result<bool, Error> {
        let connection = transaction.connection()?;
        let failed = |error| self.to_error(error);
        if self.state.had_once_table()
            && is_in_usual_database(connection, &self.pool).await.map_err(failed)?
            || self.state.has_used_once_table::<DB>(connection, table).await.map_err(failed)?
        {
            return Ok(true);
        }

        let created = if self.state.common.migrates {
            self.state.create_table::<DB>(connection, Table::Once, table).await
        } else {
            Err(NotReady::NoTable(Table::Once, None))
        };
        created.map(|_| false).map_err(|error| not_ready::<DB>(&self.hold, error))
    }

    /// Rolls back, and keeps the connection for the next attempt.
    async fn undo(&self, transaction: &mut OwnTransaction<DB>) -> Result<(), Error> {
        // Drop the claim on the idempotency key, because the rollback removes the key's record.
        // Otherwise the key would stay marked as in use, and the retry could be mistaken for a
        // nested call with the same key.
        transaction.claim = None;
        let running = transaction.running().clone();
        let connection = transaction.connection()?;
        let undone = async {
            DB::clear_interrupt(connection).await?;
            DB::roll_back(connection).await
        };
        undone.await.map_err(|error| failed(&self.hold, error))?;
        let restored = DB::restore(transaction.connection()?, &running.identity).await;
        restored.map_err(|error| failed(&self.hold, error))
    }

    fn limits(&self, calls_function: bool, row_wait: Option<RowWait>, time_left: &TimeLeft) -> Limits {
        Limits {
            // `time_left` may postpone the deadline after BEGIN. A lower limit could then stop a statement
            // just before the lock times out, and the caller would not get `Error::Overrun`.
            remaining: self.hold.remaining().max(time_left.remaining),
            grace: self.grace,
            isolation: self.spec.isolation,
            fenced: !self.spec.unfenced,
            may_only_read: self.hold.kind() == Kind::Read && self.once.is_none(),
            calls_function,
            row_wait: row_wait.map(|wait| wait.limit),
        }
    }
}
