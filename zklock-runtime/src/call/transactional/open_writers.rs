//! Makes a call with a bare `until_commit` wait for the open transaction of an earlier holder (G4).
//!
//! If the application has begun that transaction, only its fence row is still locked. The call may have its own
//! connection hidden inside an argument, so it checks the row on a second connection. Each check returns at once,
//! because a process has few such connections.
//!
//! A full pooler has no second connection, and an import may have no time for thousands of checks. The check is
//! therefore skipped in those cases, with a warning, unless this `Locks` knows a function that leaves such rows.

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
    transaction::{Database, Row, RowWait, Running, failed, fence::row_check, pool::caveats::Caveat},
};

/// The pauses between the checks of a locked row.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(32));

/// The optional checks of one transaction may take its remaining time divided by this number.
const SHARE_OF_TIMEOUT: u32 = 20;

/// Waits for the writers in the database of the innermost enclosing transaction, unless `call` has already waited.
pub(crate) async fn wait_for_writers(call: &mut Call) -> Result<(), Error> {
    let Some(connection) = call.frame.find_transaction(|_, open| Some(open.connection)) else {
        return Ok(());
    };

    #[cfg(feature = "postgres")]
    wait_in::<sqlx::Postgres>(call, connection).await?;
    #[cfg(feature = "mysql")]
    wait_in::<sqlx::MySql>(call, connection).await?;
    #[cfg(feature = "sqlite")]
    wait_in::<sqlx::Sqlite>(call, connection).await?;

    call.admission = None;
    Ok(())
}

/// Does the same for the transaction on `connection`. On SQLite, that transaction is the only writer.
pub(super) async fn wait_in<DB: Database>(call: &mut Call, connection: usize) -> Result<(), Error> {
    let Some(outer) = call.frame.transaction_on::<DB>(connection).filter(|_| !DB::ONE_WRITER) else {
        return Ok(());
    };
    let Some(mut admission) = call.admission.take() else { return Ok(()) };

    let hold = call.guard.hold().clone();
    let locks = call.guard.locks();
    let table = locks.databases().pool_states().of(outer.pool()).tables.names().fence;
    let parts = hold.parts().iter().filter(|part| !may_have_row(&call.frame, part));
    let rows: Vec<_> = parts.map(|part| Row::new(part, uuid::Uuid::nil(), table.clone())).collect();
    if rows.is_empty() {
        return Ok(());
    }

    // Only a `transactional` call may wait beyond its `wait` (G13).
    admission.deadline.extension = Some(Duration::ZERO);
    let is_required = admission.template().is_some_and(|template| locks.mixed_use().has_fence_only(template));
    let mut checks = Checks { call, connection, outer, rows, is_required };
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
    outer: Arc<Running<DB>>,
    rows: Vec<Row>,
    /// Whether the call must fail if it cannot check its rows.
    is_required: bool,
}

impl<DB: Database> Checks<'_, DB> {
    /// Returns `false` if one of the rows is still locked after `limit`.
    async fn poll_rows(&mut self, limit: Duration) -> Result<bool, Error> {
        let until = Tick::now() + limit;
        let mut pauses = PAUSES;

        while !self.check_rows().await? {
            self.is_required = true;
            if until.remaining().is_zero() {
                return Ok(false);
            }
            tokio::time::sleep(pauses.next_pause().min(until.remaining())).await;
        }
        Ok(true)
    }

    /// Returns whether the rows are free, or whether the call may go on without knowing that.
    async fn check_rows(&self) -> Result<bool, Error> {
        let Call { guard, frame, .. } = &*self.call;
        let databases = guard.locks().databases();
        let check = row_check::are_free_now(self.outer.pool(), &self.rows);

        let checked = if self.is_required {
            let reason =
                "no second connection was available to check for an earlier holder's open transaction";
            Some(check.await.ok_or_else(|| failed(guard.hold(), reason))?)
        } else {
            let budget = frame
                .with_transaction_on(self.connection, |owner, open| (owner.remaining(), open.check_time));
            let (remaining, spent) = budget.unwrap_or_default();
            if remaining.is_some_and(|left| spent > left / SHARE_OF_TIMEOUT) {
                None
            } else {
                let start = Tick::now();
                let remaining = remaining.into_iter().chain(guard.remaining()).min();
                let state = databases.pool_states().of(self.outer.pool());
                let checked = state.second_connections.try_briefly(remaining, check).await;
                frame.with_transaction_on(self.connection, |_, open| open.check_time += start.elapsed());
                checked
            }
        };

        let Some(are_free) = checked else {
            databases.caveats().warn(Caveat::WritersUnchecked, guard.path());
            return Ok(true);
        };
        are_free.map_err(|error| failed(guard.hold(), error))
    }
}

impl<DB: Database> Attempts for Checks<'_, DB> {
    fn caller(&self) -> Caller {
        if DB::CHECK_KEEPS_LOCKS { Caller::OwnOnInnoDb } else { Caller::OwnOnPostgres }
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

    fn watch(&mut self, limit: Duration) -> Reply<'_, Option<bool>> {
        Box::pin(async move { self.poll_rows(limit).await.map(Some) })
    }

    fn last_writer(&mut self, may_connect: bool) -> Reply<'_, Option<Vec<u8>>> {
        let writer = row_check::last_writer_beside(self.outer.pool(), self.rows.clone(), may_connect);
        Box::pin(async move { Ok(writer.await) })
    }
}
