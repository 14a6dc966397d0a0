//! Runs a call in a savepoint of its caller's transaction, or of a `TestTransaction`.

use std::{sync::Arc, time::Duration};

use super::{
    begin::before_the_body,
    nesting::{UNSEEN, check_joining},
    patience::Patience,
};
use crate::{
    background::clock::Tick,
    call::granted::Call,
    error::Error,
    transaction::{
        self, Database, JoinStart, Once, Outer, OuterOwner, Running, Tx, TxSpec, WeakTestTransaction,
    },
};

/// Joins the open transaction of `outer`.
pub(super) async fn join<'a, DB: Database>(
    call: &mut Call,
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
    let fence = call.guard.locks().databases().fence().clone();
    // On SQLite, zklock's own transactions have the write lock from the start.
    let may_be_blocked = !spec.unfenced && (!DB::ONE_WRITER || matches!(owner, OuterOwner::Manual(_)));
    let start = JoinStart::new(Outer::Given(outer), call.guard.hold(), spec, &fence, owner, once);
    let mut start = start.await.map_err(before_the_body)?;
    if let Some(mut patience) = Patience::take::<DB>(call).filter(|_| may_be_blocked)
        && let Err(error) = wait_for_rows(call, &mut patience, &mut start).await
    {
        if matches!(error, Error::Busy { .. }) {
            start.undo().await;
        }
        return Err(before_the_body(error));
    }
    let mut tx = Tx::joined(start.finish(&fence).await.map_err(before_the_body)?);
    if let (Some(pool), Some(claim)) = (pool, tx.claim().filter(|claim| claim.once.keep.is_some())) {
        transaction::clean_up_soon(&pool, &claim.table);
    }
    Ok(tx)
}

/// Returns once `call` has its lock while no other transaction has locked its fence rows.
async fn wait_for_rows<DB: Database>(
    call: &mut Call,
    patience: &mut Patience,
    start: &mut JoinStart<'_, DB>,
) -> Result<(), Error> {
    let since = Tick::now();
    let mut next_long_wait = since;
    while let Some(wait) = patience.row_wait::<DB>()
        && !start.are_rows_free(wait).await?
    {
        // Two transactions may each have locked the row that the other one wants. PostgreSQL detects that
        // only during a long wait, so the call makes one from time to time, without its lock.
        if !DB::CHECK_KEEPS_LOCKS && !patience.is_try() && Tick::now() >= next_long_wait {
            call.guard.give_up();
            let limit = DEADLOCK_WAIT.max(since.elapsed()).min(patience.remaining().unwrap_or(Duration::MAX));
            start.wait_without_lock(limit).await?;
            next_long_wait = Tick::now() + DEADLOCK_WAIT;
        }
        patience.ask_again(call).await?;
        start.continue_with(call.guard.hold());
    }
    Ok(())
}

/// A little more than PostgreSQL's default `deadlock_timeout`. Later waits grow, in case it is higher.
const DEADLOCK_WAIT: Duration = Duration::from_millis(1500);

/// The transaction options for calls inside a `TestTransaction`. These calls do not write their
/// fencing token to the fence table. The written row would stay locked until the test ends, and
/// would block other tests.
const UNFENCED: TxSpec = TxSpec { isolation: None, unfenced: true, requires_new: false };

/// Begins a savepoint in a `TestTransaction`. Inner calls treat the savepoint as this call's own
/// transaction.
pub(super) async fn begin_in_test<'a, DB: Database>(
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
