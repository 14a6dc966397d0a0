//! Begins or joins the transaction of a call that has its lock.

use std::sync::Arc;

use super::{
    nesting::{UNSEEN, check_joining, check_nesting, nesting_error},
    route::Route,
};
use crate::{
    call::granted::Call,
    error::{Cause, Error},
    transaction::{
        self, Database, Once, Origin, Outer, OuterOwner, Running, Tx, TxSpec, WeakTestTransaction,
    },
};

/// Begins or joins the transaction of a call, and claims the idempotency key `once` if there is
/// one.
pub(crate) async fn begin<'a, DB: Database>(
    call: &mut Call,
    spec: TxSpec,
    origin: Origin<'a, DB>,
    once: Option<Arc<Once>>,
) -> Result<Tx<'a, DB>, Error> {
    // BEGIN waits for the database, and the lock may time out during that wait. Record this, so
    // that the lock is checked again before the user's function starts.
    call.frame.clear_just_granted();
    let locks = call.guard.locks();
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    if let Some(database) = locks.store().takes() {
        locks.databases().fence().local.set_store(database);
    }
    match Route::choose(locks, call.guard.hold().kind(), spec, origin)? {
        // If the call has got a transaction lock, its grant carries the open transaction.
        Route::TransactionLock(pool) | Route::Queue(pool) => begin_own(call, spec, pool, once).await,
        Route::Join(outer) => Box::pin(join(call, spec, outer.await?, once)).await,
        Route::Test(test_transaction) => Box::pin(begin_in_test(call, spec, test_transaction, once)).await,
    }
}

async fn begin_own<'a, DB: Database>(
    call: &Call,
    spec: TxSpec,
    pool: sqlx::Pool<DB>,
    once: Option<Arc<Once>>,
) -> Result<Tx<'a, DB>, Error> {
    check_nesting(call, spec, &pool)?;
    let (locks, hold) = (call.guard.locks(), call.guard.hold());
    let fence = locks.databases().fence();
    let begun = Tx::start(Origin::Pool(pool), hold, spec, locks.background(), fence, locks.grace(), once);
    let mut tx = begun.await.map_err(before_the_body)?;
    if let Some(nested) = nesting_error(call, spec, &tx) {
        tx.rollback().await;
        return Err(nested);
    }
    if let (Some(running), Some(connection)) = (tx.running().cloned(), tx.connection_id()) {
        if running.row.is_some() {
            drop(fence.sweep_if_due(running.pool(), locks.store()));
        }
        call.frame.set_transaction(running, connection);
    }
    Ok(tx)
}

async fn join<'a, DB: Database>(
    call: &Call,
    spec: TxSpec,
    outer: &'a mut DB::Connection,
    once: Option<Arc<Once>>,
) -> Result<Tx<'a, DB>, Error> {
    check_joining::<DB>(call, spec, outer)?;
    let (spec, owner) = if is_test_transaction::<DB>(call, outer) {
        (UNFENCED, OuterOwner::Test)
    } else {
        (spec, outer_owner::<DB>(call, transaction::connection_id::<DB>(outer)).await)
    };
    let pool = match &owner {
        OuterOwner::Ours(pool) | OuterOwner::Manual(Some(pool)) => Some(pool.clone()),
        OuterOwner::Manual(None) | OuterOwner::Test => None,
    };
    let (hold, fence) = (call.guard.hold(), call.guard.locks().databases().fence());
    let mut tx =
        Tx::join(Outer::Given(outer), hold, spec, fence, owner, once).await.map_err(before_the_body)?;
    if let (Some(pool), Some(claim)) = (pool, tx.claim().filter(|claim| claim.once.keep.is_some())) {
        transaction::clean_up_soon(&pool, &claim.table);
    }
    Ok(tx)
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
pub(crate) fn before_the_body(error: Error) -> Error {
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
