//! Makes a call with a bare `until_commit` wait for the open transaction of an earlier holder (G4).
//!
//! If the application has begun that transaction, only its fence row is still locked. The call may have its own
//! connection hidden inside an argument, and then checks the row on a second connection. It polls, because a
//! process has few such connections.
//!
//! A full pooler has no second connection, and an import may have no time for thousands of checks. Such programs
//! must keep working, so they get a warning instead of the check. A call in an unfenced transaction gets
//! no check either, so it is refused wherever a plain lock is.

use std::{sync::Arc, time::Duration};

use crate::{
    background::clock::Tick,
    backoff::Backoff,
    call::{
        admission::{Attempted, Attempts, FirstGrant, Reply},
        chain::Frame,
        granted::Call,
    },
    error::Error,
    handle::waiting_room::Caller,
    hold::Hold,
    transaction::{
        Database, DialectName, Row, RowStatus, RowWait, Running, failed, fence::row_check,
        pool::caveats::Caveat,
    },
};

/// The pauses between the checks of a locked row.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(32));

/// The checks of one transaction may take its remaining time divided by this number.
const SHARE_OF_TIMEOUT: u32 = 10;

/// The longest wait for a second connection and its reply.
const LONGEST_CHECK: Duration = Duration::from_secs(4);

/// Waits for the writers in the database of the innermost enclosing transaction, unless `call` has already waited.
pub(crate) async fn wait_for_writers(call: &mut Call) -> Result<(), Error> {
    let Some(connection) = call.frame.find_transaction(|_, open| Some(open.connection)) else {
        return Ok(());
    };

    #[cfg(feature = "postgres")]
    wait_in::<sqlx::Postgres>(call, connection, None).await?;
    #[cfg(feature = "mysql")]
    wait_in::<sqlx::MySql>(call, connection, None).await?;
    #[cfg(feature = "sqlite")]
    wait_in::<sqlx::Sqlite>(call, connection, None).await?;

    call.admission = None;
    Ok(())
}

/// Does the same for the transaction on `connection`. On SQLite, that transaction is the only writer.
/// `visible` is that connection, if the call has received it as an argument of its own.
pub(super) async fn wait_in<DB: Database>(
    call: &mut Call,
    connection: usize,
    visible: Option<&mut DB::Connection>,
) -> Result<(), Error> {
    let Some(outer) = call.frame.transaction_on::<DB>(connection) else { return Ok(()) };
    if DB::ONE_WRITER {
        return Ok(());
    }
    let Some(mut admission) = call.admission.take() else { return Ok(()) };

    let hold = call.guard.hold().clone();
    let locks = call.guard.locks();
    let table = locks.databases().pool_states().of(outer.pool()).tables.names().fence;
    let parts = hold.parts().iter().filter(|part| !may_have_row(&call.frame, part));
    let rows: Vec<_> = parts.map(|part| Row::new(part, uuid::Uuid::nil(), table.clone())).collect();
    if rows.is_empty() {
        return Ok(());
    }

    if outer.row.is_none() {
        return locks.mixed_use().check(&hold, admission.template());
    }

    // Only a `transactional` call may wait beyond its `wait` (G13).
    admission.deadline.extension = Some(Duration::ZERO);
    let visible =
        if visible.is_some() && DB::must_check_beside(&outer.identity, false) { None } else { visible };
    let mut checks = Checks { call, connection, visible, outer, rows, has_found_writer: false };
    admission.run(FirstGrant::Granted(hold), &mut checks).await.map(drop)
}

/// Returns whether the calls around `frame` may have locked the fence row of `part`. A second connection would
/// then wait for the call's own transaction.
fn may_have_row(frame: &Frame, part: &Arc<Hold>) -> bool {
    let is_used = frame.find_transaction(|owner, open| {
        let is_owner = owner.parts().iter().any(|each| each.path() == part.path());
        (is_owner || open.inner_paths.contains(part.path())).then_some(())
    });
    part.is_nested() || is_used.is_some()
}

struct Checks<'c, DB: Database> {
    call: &'c mut Call,
    /// The id of the connection of `outer`.
    connection: usize,
    visible: Option<&'c mut DB::Connection>,
    outer: Arc<Running<DB>>,
    rows: Vec<Row>,
    has_found_writer: bool,
}

impl<DB: Database> Checks<'_, DB> {
    /// Returns `false` if one of the rows is still locked after `limit`.
    async fn poll_rows(&mut self, limit: Duration) -> Result<bool, Error> {
        let until = Tick::now() + limit;
        let mut pauses = PAUSES;

        while !self.check_rows().await? {
            self.has_found_writer = true;
            if until.remaining().is_zero() {
                return Ok(false);
            }
            tokio::time::sleep(pauses.next_pause().min(until.remaining())).await;
        }
        Ok(true)
    }

    /// Returns whether the rows are free, or whether the call may go on without knowing that.
    async fn check_rows(&mut self) -> Result<bool, Error> {
        let start = Tick::now();
        let budget = self
            .call
            .frame
            .with_transaction_on(self.connection, |owner, open| (owner.remaining(), open.check_time));
        let (remaining, spent) = budget.unwrap_or_default();

        if self.has_found_writer {
            // After a check has found a writer, only proof that the rows are free ends the wait.
            return match self.ask_server(remaining).await? {
                RowStatus::Free => Ok(true),
                RowStatus::Locked | RowStatus::Unknown => Ok(false),
            };
        }

        let has_time = remaining.is_none_or(|left| spent <= left / SHARE_OF_TIMEOUT);
        let remaining = remaining.into_iter().chain(self.call.guard.remaining()).min();
        let status = if has_time { self.ask_server(remaining).await? } else { RowStatus::Unknown };

        let Call { guard, frame, .. } = &*self.call;
        frame.with_transaction_on(self.connection, |_, open| open.check_time += start.elapsed());

        match status {
            RowStatus::Free => Ok(true),
            RowStatus::Locked => Ok(false),
            RowStatus::Unknown => {
                guard.locks().databases().caveats().warn(Caveat::WritersUnchecked, guard.path());
                Ok(true)
            }
        }
    }

    /// Checks the rows once, on the `visible` connection or else on a second one.
    async fn ask_server(&mut self, remaining: Option<Duration>) -> Result<RowStatus, Error> {
        let pool = self.outer.pool();
        let reply = if let Some(connection) = &mut self.visible {
            Some(DB::await_writers(connection, &Vec::from_iter(&self.rows), RowWait::AGAIN.limit).await)
        } else if self.has_found_writer {
            row_check::are_free_now(pool, &self.rows).await
        } else {
            let state = self.call.guard.locks().databases().pool_states().of(pool);
            let limit = remaining.map_or(LONGEST_CHECK, |left| LONGEST_CHECK.min(left / 4));
            state.writer_checks.try_within(limit, row_check::are_free_now(pool, &self.rows)).await
        };

        let Some(reply) = reply else { return Ok(RowStatus::Unknown) };
        let are_free = reply.map_err(|error| failed(self.call.guard.hold(), error))?;
        Ok(RowStatus::from_reply(are_free))
    }
}

impl<DB: Database> Attempts for Checks<'_, DB> {
    fn caller(&self) -> Caller {
        match DB::DIALECT_NAME {
            DialectName::Postgres => Caller::OwnOnPostgres,
            DialectName::MySql => Caller::OwnOnInnoDb,
            // `wait_in` returns before any check on SQLite, which has one writer.
            DialectName::Sqlite => Caller::Sqlite,
        }
    }

    fn attempt<'f>(&'f mut self, hold: &'f Arc<Hold>, wait: Option<RowWait>) -> Reply<'f, Attempted> {
        Box::pin(async move {
            self.call.continue_with(hold);
            let timeout = hold.remaining();
            if !self.poll_rows(wait.map_or(Duration::ZERO, |wait| wait.limit)).await? {
                return Ok(Attempted::Blocked);
            }

            hold.restart(timeout).map_err(|reason| hold.error(reason))?;
            Ok(Attempted::Admitted)
        })
    }

    fn watch(&mut self, limit: Duration) -> Reply<'_, RowStatus> {
        Box::pin(async move { self.poll_rows(limit).await.map(RowStatus::from_reply) })
    }

    fn last_writer(&mut self, may_connect: bool) -> Reply<'_, Option<Vec<u8>>> {
        let writer = row_check::last_writer_beside(self.outer.pool(), self.rows.clone(), may_connect);
        Box::pin(async move { Ok(writer.await) })
    }
}
