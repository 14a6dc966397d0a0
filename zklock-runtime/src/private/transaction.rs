//! The functions that the macro calls for `transactional`, in this order: `begin`, `open`, `param`,
//! `close` and `finish`.

mod finish;
mod nesting;

use std::sync::Arc;

pub use self::finish::finish;
use self::nesting::{UNSEEN, check_joining, check_nesting, nesting_error};
use super::{Boxed, Call, Interrupted, end};
pub use crate::transaction::{Isolation, Source as Connections, Tx, TxParam, TxSpec};
use crate::{
    error::{Cause, Error},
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
    let source = source.origin();
    Box::pin(async move {
        let origin = origin(call, spec, source).await?;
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
            origin => Tx::start(origin, hold, spec, locks.background(), fence, locks.grace(), once),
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
            call.frame.set_transaction(running, connection);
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
    call.frame.set_transaction(test_transaction, connection);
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
                 causes: the connection got no reply, as after a failover, or an older transaction on the \
                 same path was still open; retry, or allow a longer `timeout`"
            )),
        },
        error => error.with_rolled_back(true),
    }
}

async fn origin<'a, DB: Database>(
    call: &Call,
    spec: TxSpec,
    source: Origin<'a, DB>,
) -> Result<Origin<'a, DB>, Error> {
    let origin = match source {
        Origin::Pending(connection) => Origin::Outer(connection.await?),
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
        Origin::Outer(_) | Origin::Installed | Origin::Pending(_) => {}
    }
    Ok(origin)
}

/// Creates the temporary value (the slot) from which the user's function borrows its `#[tx]`
/// parameter.
pub fn open<'t, T: TxParam>(tx: &'t mut Tx<'_, T::Database>) -> Boxed<'t, Result<T::Slot<'t>, Error>> {
    T::open(tx)
}

/// Borrows the `#[tx]` parameter for the user's function from `slot`, the temporary value that
/// `open` created.
pub fn param<'s, 't, T: TxParam>(slot: &'s mut T::Slot<'t>) -> &'s mut T::Param<'t>
where
    't: 's,
{
    T::param(slot)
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
        closed = T::close(slot, verdict.end == End::Commit) => closed?,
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

/// Releases the lock after `begin` has failed, and returns the error.
pub async fn abandon<R>(call: Call, error: Error) -> Result<R, Error> {
    Err(Box::pin(end(call, error)).await)
}
