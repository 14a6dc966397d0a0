//! The functions that the macro calls for `transactional`, in this order: `begin`, `open`, `param`,
//! `close` and `finish`.

mod nesting;

use std::sync::Arc;

use self::nesting::{UNSEEN, check_joining, check_nesting, nesting_error};
use super::{Boxed, Call, Interrupted, end};
pub use crate::transaction::{Isolation, Source as Connections, Tx, TxParam, TxSpec};
use crate::{
    api::once::set_replayed,
    call::chain::OpenTransaction,
    error::{Cause, Error},
    handle::guard::Guard,
    observe,
    transaction::{self, Database, Once, Origin, Outer, OuterOwner, Running, WeakTestTransaction},
};

/// Stands for the default connection pool when `transactional` has no `pool = ..`. The default is
/// the pool that the `Locks` has for the database type.
#[derive(Clone, Copy, Debug)]
pub struct Installed;

impl<'a, DB: Database> Connections<'a, DB> for Installed {
    fn origin(self) -> Origin<'a, DB> {
        Origin::Installed
    }
}

/// Begins the transaction of a call.
pub fn begin<'f, 'a: 'f, T, S>(
    call: &'f Call,
    spec: &'static TxSpec,
    source: S,
) -> Boxed<'f, Result<Tx<'a, T::Database>, Error>>
where
    T: TxParam,
    S: Connections<'a, T::Database>,
{
    begin_with::<T::Database, S>(call, *spec, source, None)
}

/// Begins or joins the transaction of a call, and claims the idempotency key `once` if there is
/// one.
pub(crate) fn begin_with<'f, 'a: 'f, DB, S>(
    call: &'f Call,
    spec: TxSpec,
    source: S,
    once: Option<Arc<Once>>,
) -> Boxed<'f, Result<Tx<'a, DB>, Error>>
where
    DB: Database,
    S: Connections<'a, DB>,
{
    // BEGIN waits for the database, and the lock may time out during that wait. Record this, so
    // that the lock is checked again before the user's function starts.
    call.frame.clear_just_granted();
    let origin = origin(call, spec, source);
    Box::pin(async move {
        let origin = origin?;
        let locks = call.guard.locks();
        let hold = call.guard.hold();
        let fence = locks.databases().fence();
        #[cfg(any(feature = "postgres", feature = "mysql"))]
        if let Some(database) = locks.store().takes() {
            fence.local.set_store(database);
        }
        if let Origin::Pool(pool) = &origin
            && let Some(test_transaction) = locks.databases().test_transaction(pool)
        {
            return Box::pin(begin_in_test(call, spec, test_transaction, once)).await;
        }
        let mut joined_in = None;
        let begun = match origin {
            Origin::Outer(outer) if is_test_transaction::<DB>(call, outer) => {
                Tx::join(Outer::Given(outer), hold, UNFENCED, fence, OuterOwner::Test, once)
            }
            Origin::Outer(outer) => {
                let outer_owner = outer_owner::<DB>(call, transaction::connection_id::<DB>(outer)).await;
                if let OuterOwner::Ours(pool) | OuterOwner::Manual(Some(pool)) = &outer_owner {
                    joined_in = Some(pool.clone());
                }
                Tx::join(Outer::Given(outer), hold, spec, fence, outer_owner, once)
            }
            origin => Tx::begin_once(origin, hold, spec, locks.background(), fence, locks.grace(), once),
        };
        let mut tx = begun.await.map_err(before_the_body)?;
        if let Some(nested) = nesting_error(call, spec, &tx) {
            tx.rollback().await;
            return Err(nested);
        }
        if let (Some(pool), Some(claim)) = (joined_in, tx.claim().filter(|claim| claim.once.keep.is_some())) {
            transaction::clean_up_soon(&pool, &claim.table);
        }
        if let (Some(running), Some(connection)) = (tx.running().cloned(), tx.connection_id()) {
            if running.row.is_some() {
                drop(fence.sweep_if_due(running.pool(), locks.store()));
            }
            let (function, joined, inside) = (hold.function(), Vec::new(), call.frame.inside());
            call.frame.set_transaction(OpenTransaction { running, connection, function, joined, inside });
        }
        Ok(tx)
    })
}

/// The transaction options for calls inside a `TestTransaction`. These calls do not write their
/// fencing token to the fence table. The written row would stay locked until the test ends, and
/// would block other tests.
const UNFENCED: TxSpec = TxSpec { isolation: None, unfenced: true, requires_new: false };

/// Begins a savepoint in a `TestTransaction`. Inner calls treat the savepoint as this call's own
/// transaction.
async fn begin_in_test<'a, DB: Database>(
    call: &Call,
    spec: TxSpec,
    test_transaction: Arc<WeakTestTransaction<DB>>,
    once: Option<Arc<Once>>,
) -> Result<Tx<'a, DB>, Error> {
    let (hold, fence) = (call.guard.hold(), call.guard.locks().databases().fence());
    let around = call.frame.find_transaction(|_, open| {
        std::ptr::addr_eq(Arc::as_ptr(&open.running), Arc::as_ptr(&test_transaction)).then_some(open.function)
    });
    if let Some(outer) = around {
        let reason = if spec.requires_new {
            "a `TestTransaction` has no second connection for `requires_new`"
        } else {
            UNSEEN
        };
        return Err(Error::NestedTransaction { path: hold.path().clone(), outer, reason });
    }
    let outer = test_transaction.borrow(hold).await.map_err(before_the_body)?;
    let connection = transaction::connection_id::<DB>(&outer);
    let tx = Tx::join(outer, hold, UNFENCED, fence, OuterOwner::Test, once).await.map_err(before_the_body)?;
    let (function, joined, inside) = (hold.function(), Vec::new(), call.frame.inside());
    call.frame.set_transaction(OpenTransaction {
        running: test_transaction,
        connection,
        function,
        joined,
        inside,
    });
    Ok(tx)
}

fn is_test_transaction<DB: Database>(call: &Call, connection: &DB::Connection) -> bool {
    let connection = transaction::connection_id::<DB>(connection);
    call.frame.with_transaction_on(connection, |_, open| open.running.is::<WeakTestTransaction<DB>>())
        == Some(true)
}

/// Determines whether zklock or the user began the transaction that this call is about to join.
/// `outer` is the id of that transaction's connection.
///
/// For a MySQL transaction that the user began, this function also creates the fence table if it is
/// missing.
async fn outer_owner<DB: Database>(call: &Call, outer: usize) -> OuterOwner<DB> {
    let databases = call.guard.locks().databases();
    let own = call.frame.with_transaction_on(outer, |_, open| {
        open.running.downcast_ref::<Running<DB>>().map(|running| running.pool().clone())
    });
    if let Some(pool) = own.flatten() {
        return OuterOwner::Ours(pool);
    }
    let installed = databases.pool::<DB>();
    // On MySQL, `CREATE TABLE` would commit the outer transaction, so use a separate connection.
    if let Some(pool) = installed.as_ref().filter(|_| !DB::TRANSACTIONAL_DDL) {
        databases.fence().create_table(pool).await;
    }
    OuterOwner::Manual(installed)
}

/// Adjusts an error that occurred before the user's function started. `Overrun` becomes
/// `Error::Database`, because the lock's time was spent waiting for the database. Other errors are
/// marked as rolled back, because the function has written nothing.
pub(super) fn before_the_body(error: Error) -> Error {
    match error {
        Error::Overrun { path, held, .. } => Error::Database {
            path,
            source: Cause::new(format!(
                "the transaction did not start within the {held:.1?} that the lock may be held. Possible \
                 causes: the pool had no free connection, BEGIN got no reply, or an older transaction on \
                 the same path was still open; enlarge the pool or allow a longer `timeout`"
            )),
        },
        error => error.with_rolled_back(true),
    }
}

fn origin<'a, DB: Database>(
    call: &Call,
    spec: TxSpec,
    source: impl Connections<'a, DB>,
) -> Result<Origin<'a, DB>, Error> {
    let origin = match source.origin() {
        Origin::Installed => {
            call.guard.locks().databases().pool().map(Origin::Pool).ok_or(Error::NotInstalled {
                what: "this `Locks` has no pool for the database type of the `#[tx]` parameter: install \
                       one with `Locks::builder(..).pool(pool)`, or name one with `transactional(pool = \
                       ..)`",
            })?
        }
        origin => origin,
    };
    match &origin {
        Origin::Pool(pool) => check_nesting(call, spec, pool)?,
        Origin::Outer(connection) if spec.unfenced => check_joining::<DB>(call, connection)?,
        Origin::Outer(_) | Origin::Installed => {}
    }
    Ok(origin)
}

/// Creates the temporary value (the slot) from which the user's function borrows its `#[tx]`
/// parameter.
pub fn open<'t, T: TxParam>(tx: &'t mut Tx<'_, T::Database>) -> Boxed<'t, Result<T::Slot<'t>, Error>> {
    transaction::open::<T>(tx)
}

/// Borrows the `#[tx]` parameter for the user's function from `slot`, the temporary value that
/// `open` created.
pub fn param<'s, 't, T: TxParam>(slot: &'s mut T::Slot<'t>) -> &'s mut T::Param<'t>
where
    't: 's,
{
    transaction::param::<T>(slot)
}

/// A body's return value, together with the decision to commit or roll back.
#[derive(Debug)]
pub struct Verdict<R> {
    pub(super) value: R,
    pub(super) end: End,
}

/// How a transaction should end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Commit,
    /// Commit a transaction that has a `once` record, which makes the call safe to retry.
    CommitOnce,
    RollBack,
    /// Roll back, because the body did not run and the value is the stored result of an earlier
    /// call.
    Repeat,
}

/// Decides from the `output` of the user's function whether to commit. Then disposes of `slot`, the
/// temporary value from which the function borrowed its `#[tx]` parameter.
pub async fn close<'t, T, R>(
    call: &Call,
    slot: T::Slot<'t>,
    output: Result<R, Interrupted>,
    commits: impl FnOnce(&R) -> bool,
) -> Result<Verdict<R>, Error>
where
    T: TxParam + 't,
{
    let hold = call.guard.hold();
    let verdict = judge(call, output, commits)?;
    tokio::select! {
        biased;
        closed = transaction::close::<T>(slot, verdict.end == End::Commit) => closed?,
        reason = hold.ended() => return Err(hold.error(reason)),
    }
    Ok(verdict)
}

/// Decides from the body's `output` whether its transaction should commit. Fails if the body was
/// interrupted.
pub(crate) fn judge<R>(
    call: &Call,
    output: Result<R, Interrupted>,
    commits: impl FnOnce(&R) -> bool,
) -> Result<Verdict<R>, Error> {
    let value = output.map_err(|interrupted| interrupted.error(call.guard.hold()))?;
    let end = if commits(&value) { End::Commit } else { End::RollBack };
    Ok(Verdict { value, end })
}

/// Commits or rolls back, and then releases the lock.
pub async fn finish<R, DB: Database>(
    call: Call,
    mut tx: Tx<'_, DB>,
    verdict: Result<Verdict<R>, Error>,
) -> Result<R, Error> {
    if tx.claim().is_some() {
        // Tell `track_replay` whether this call returned a stored result. This overwrites the flag
        // that nested `once` calls may have set, because the flag must describe the outer call.
        set_replayed(matches!(verdict, Ok(Verdict { end: End::Repeat, .. })));
    }
    let (mut value, outcome) = match verdict {
        Ok(Verdict { value, end: End::Commit }) => return commit(call, tx).await.map(|()| value),
        Ok(Verdict { value, end: End::CommitOnce }) => {
            return commit(call, tx).await.map(|()| value).map_err(Error::of_once);
        }
        Ok(Verdict { value, end: End::RollBack }) => match tx.stale_read_error().await {
            // Check whether the user's function read from a snapshot that is older than one of its
            // locks. If so, report that instead of the function's own error, which the outdated
            // data may have caused.
            Some(error) => (Err(error), ""),
            None => (Ok(value), "rolled back"),
        },
        Ok(Verdict { value, end: End::Repeat }) => {
            // The user's function did not run, because the call returns an earlier call's stored
            // result. It cannot have read outdated data, so ignore the result of that check. The
            // check must still run, because it also turns off the MySQL profiling that it relies
            // on.
            drop(tx.stale_read_error().await);
            (Ok(value), "repeated")
        }
        Err(error) => (Err(error), ""),
    };
    let running = tx.running().cloned();
    let mut is_undone = tx.rollback().await;
    // Check the lock before the search for a break note. That search can take seconds, and
    // a timeout that passes during it must not replace the error of a body that ended in time.
    let held = call.guard.hold().check();
    // If the connection has failed because an operator broke the lock, report that as the cause. A
    // stored result is still correct after a break, so a repeated call returns it anyway.
    if let Some(running) = running.filter(|running| running.may_have_been_broken())
        && held.is_ok()
        && outcome != "repeated"
    {
        let lookup = Box::pin(transaction::break_error(running, &call.guard, value.as_ref().err().cloned()));
        if let Some(lost) = lookup.await {
            is_undone |= lost.is_rolled_back() && DB::UNDOES_ALL;
            value = Err(lost);
        }
    }
    if let Some(open) = call.frame.take_transaction()
        && is_undone
    {
        open.inside.undone();
    }
    match value {
        Ok(value) => match held {
            Ok(()) if is_undone => {
                observe::outcome(call.guard.span(), outcome);
                Ok(value)
            }
            // The rollback could not be confirmed. Still return the body's own error, because it
            // often explains why, for example a deadlock on MySQL.
            Ok(()) => {
                tracing::warn!(
                    target: "zklock", path = %call.guard.path(), function = call.guard.hold().function(),
                    "the body failed, and the rollback of its transaction could not be confirmed; some \
                     writes may have been committed, so check the data before retrying"
                );
                observe::outcome(call.guard.span(), "unknown");
                Ok(value)
            }
            // Report the lost lock instead of the body's error, which may only be a symptom of the
            // loss.
            Err(reason) => {
                if outcome == "repeated" {
                    set_replayed(false);
                }
                let error = call.guard.hold().error(reason).with_rolled_back(is_undone);
                Err(Box::pin(failed(call, error)).await)
            }
        },
        Err(error) => Err(Box::pin(failed(call, transaction::after_rollback::<DB>(error, is_undone))).await),
    }
}

/// Releases the lock of a failed call, and returns its error. If nested calls may have committed
/// transactions of their own, the error's `rolled_back` field is set to `false`.
async fn failed(call: Call, error: Error) -> Error {
    let error = if call.frame.may_have_committed() { error.with_possible_commits() } else { error };
    end(call, error).await
}

async fn commit<DB: Database>(call: Call, mut tx: Tx<'_, DB>) -> Result<(), Error> {
    if tx.is_joined() {
        let mut joining = Joining { call: Some(call), connection: tx.connection_id(), outcome: "unknown" };
        let Err(error) = tx.commit().await else {
            joining.outcome = "joined";
            return Ok(());
        };
        // The lock was lost or timed out, but this call's writes may already be part of the outer
        // transaction. Dropping `joining` hands the lost lock to the outer transaction, which then
        // refuses to commit.
        if matches!(error, Error::Overrun { rolled_back: false, .. } | Error::Lost { rolled_back: false, .. })
        {
            joining.outcome = error.kind();
            return Err(error);
        }
        return match joining.call.take() {
            Some(call) => Err(Box::pin(failed(call, error)).await),
            None => Err(error),
        };
    }
    let open = call.frame.take_transaction();
    let joined = open.iter().flat_map(|open| &open.joined).map(Guard::hold);
    let hold = call.guard.hold();
    let refused = if tx.running().is_some_and(|running| running.stale_since.get().is_some())
        && let Some(error) = Box::pin(tx.stale_read_error()).await
    {
        Some(error)
    } else if hold.is_disconnected() || joined.clone().any(|hold| hold.is_disconnected()) {
        Box::pin(transaction::reconnected(hold, call.guard.locks().background())).await.err()
    } else {
        None
    };
    // This COMMIT also covers the writes of nested calls that joined the transaction, so mark their
    // locks as committing too. From then on, a timeout can no longer end those locks. If one of
    // them has already been lost, roll back instead.
    let lost = refused.or_else(|| {
        joined
            .map(|hold| hold.start_joined_commit().map_err(|reason| hold.error(reason)))
            .find_map(Result::err)
    });
    let running = tx.running().cloned();
    let committed = match lost {
        None => tx.commit().await,
        Some(error) => Err(transaction::after_rollback::<DB>(error, tx.rollback().await)),
    };
    let Err(mut error) = committed else {
        drop(open);
        observe::outcome(call.guard.span(), "committed");
        return Ok(());
    };
    if let Some(running) = running {
        let lookup = Box::pin(transaction::break_error(running, &call.guard, Some(error.clone())));
        error = lookup.await.unwrap_or(error);
    }
    if let Some(open) = open
        && error.is_rolled_back()
    {
        open.inside.undone();
    }
    Err(Box::pin(failed(call, error)).await)
}

/// A drop guard for a nested call that has joined an outer transaction. Dropping it hands the
/// call's lock to that transaction, even if the call is cancelled while it releases its savepoint.
///
/// The call's writes are not committed until the outer transaction is, so the lock must be held
/// until then.
struct Joining {
    /// `None` if the call's work is known not to be part of the outer transaction.
    call: Option<Call>,
    connection: Option<usize>,
    outcome: &'static str,
}

impl Drop for Joining {
    fn drop(&mut self) {
        let Some(Call { guard, frame }) = self.call.take() else { return };
        observe::tell(|| observe::outcome(guard.span(), self.outcome));
        let Some(connection) = self.connection else { return };
        let mut guard = Some(guard);
        frame.with_transaction_on(connection, |outer, open| {
            if let Some(guard) = guard.take() {
                outer.keep(guard.hold());
                open.joined.push(guard);
            }
        });
        // If the application began the outer transaction itself, zklock cannot tell when it ends,
        // so the lock is released here. That is safe because the transaction has locked the path's
        // row in the fence table, so the next holder's transaction waits for it.
        drop(guard);
    }
}

/// Releases the lock after `begin` has failed, and returns the error.
pub async fn abandon<R>(call: Call, error: Error) -> Result<R, Error> {
    Err(Box::pin(end(call, error)).await)
}
