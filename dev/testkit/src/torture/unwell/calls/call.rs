//! A running call, and the steps that all forms share.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use tokio::sync::Notify;
use zklock::{Guard, Locks, sqlx};

use super::failure::Failure;
use crate::torture::unwell::journal::{CallId, Hold, Outcome, SharedJournal, Success};
use crate::torture::unwell::plan::{Inner, LongRead, MOVES, Plan};
use crate::torture::unwell::service::Service;
use crate::torture::unwell::sql::Sql;

pub(super) struct Call {
    pub(super) id: CallId,
    pub(super) plan: Plan,
    pub(super) locks: Locks,
    journal: SharedJournal,
    long_read_started: Notify,
    declines_next_run: AtomicBool,
}

/// The end of an outer transaction's work, just before its COMMIT.
pub(super) struct Uncommitted {
    success: Success,
    /// The time since the inner call has returned.
    period: Range<Instant>,
}

impl Call {
    pub(super) fn start(service: &Service, plan: Plan) -> Self {
        let mut journal = service.journal.lock();
        journal.calls.push((plan, Outcome::Running("the call".to_owned())));

        Self {
            id: journal.calls.len() - 1,
            plan,
            locks: service.locks.clone(),
            journal: service.journal.clone(),
            long_read_started: Notify::new(),
            declines_next_run: AtomicBool::new(plan.is_declined),
        }
    }

    pub(super) fn set_outcome(&self, outcome: Outcome) {
        self.journal.lock().calls[self.id].1 = outcome;
    }

    /// Holds the lock for the planned time, without a write.
    pub(super) async fn hold(&self, guard: &Guard) -> CallId {
        let period = self.pause().await;
        if guard.is_held() {
            self.record_hold(self.plan.account, period);
        }
        self.id
    }

    /// Increments the accounts with separate reads and writes, which only the lock protects.
    pub(super) async fn increment(&self, tx: &mut dyn Sql, guard: &Guard) -> Result<CallId, Failure> {
        for account in self.plan.written_accounts() {
            let start = Instant::now();
            let mut rows = tx.query(&format!("SELECT balance FROM accounts WHERE id = {account}")).await?;
            let balance = rows.pop().ok_or(sqlx::Error::RowNotFound)?;
            let end = self.pause().await.end;

            // The database frees a transaction lock with its transaction, possibly before the guard
            // notices. A statement that succeeds proves that the transaction was still open at `end`.
            self.write_ledger(tx, account).await?;
            if guard.is_held() {
                self.record_hold(account, start..end);
            }
            tx.query(&format!("UPDATE accounts SET balance = {balance} + 1 WHERE id = {account}")).await?;
        }

        if let Some(long_read) = self.plan.long_read {
            self.read_moves(long_read, tx, guard).await?;
        }

        if self.declines_next_run.swap(false, Ordering::Relaxed) {
            Err(Failure::Declined)
        } else {
            Ok(self.id)
        }
    }

    async fn read_moves(&self, long_read: LongRead, tx: &mut dyn Sql, guard: &Guard) -> Result<(), Failure> {
        self.long_read_started.notify_one();
        if let LongRead::Overrun(moment) = long_read {
            tokio::time::sleep(guard.remaining().unwrap_or_default().saturating_sub(moment)).await;
        }

        let limit = if long_read == LongRead::FirstRow { 1 } else { usize::MAX };
        let ids = tx.read_moves(limit).await?;
        if !ids.iter().copied().eq((0..MOVES).take(limit)) {
            self.journal.lock().report("a body has read wrong rows", format!("{ids:?}"));
        }
        Ok(())
    }

    /// Awaits `work`, or drops it at the moment at which the caller plans to hang up.
    pub(super) async fn unless_hung_up<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let Some(LongRead::HangUp(moment)) = self.plan.long_read else { return work.await };
        let hang_up = async {
            self.long_read_started.notified().await;
            tokio::time::sleep(moment).await;
        };

        tokio::select! {
            result = work => result,
            () = hang_up => Err(Failure::HungUp),
        }
    }

    pub(super) async fn write_ledger(&self, tx: &mut dyn Sql, account: u64) -> sqlx::Result<()> {
        tx.query(&format!("INSERT INTO ledger VALUES ({}, {account})", self.id)).await.map(drop)
    }

    /// Goes on after an inner call, if the manual says that the transaction is still usable.
    pub(super) async fn go_on(
        &self,
        inner: Inner,
        result: Result<CallId, Failure>,
    ) -> Result<Uncommitted, Failure> {
        let has_savepoint = matches!(inner, Inner::Joined | Inner::JoinedOnce | Inner::UntilCommitOnce);
        let success = match result {
            Ok(author) => Success::ResultOf(author),
            Err(Failure::Lock(zklock::Error::Busy { .. })) => Success::AfterBusy,
            Err(Failure::Declined) if has_savepoint => Success::AfterDecline,
            Err(failure) => return Err(failure),
        };

        Ok(Uncommitted { success, period: self.pause().await })
    }

    /// Records that the inner lock has lasted until the commit of the outer transaction.
    pub(super) fn on_commit(&self, Uncommitted { success, period }: Uncommitted) -> Success {
        if success == Success::ResultOf(self.id) {
            self.record_hold(self.plan.account, period);
        }
        success
    }

    async fn pause(&self) -> Range<Instant> {
        let start = Instant::now();
        tokio::time::sleep(self.plan.pause).await;
        start..Instant::now()
    }

    fn record_hold(&self, account: u64, period: Range<Instant>) {
        self.journal.lock().holds.push(Hold { call: self.id, account, period });
    }
}
