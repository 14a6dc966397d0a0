//! The transactional part of an expansion: begin, open, run, close, finish.

use std::sync::Arc;

use sqlx::Pool;

use super::{Boxed, Call, Interrupted, end};
pub use crate::transaction::{Isolation, Source as Connections, Tx, TxParam, TxSpec};
use crate::{
    call::chain::OpenTransaction,
    error::{Cause, Error},
    handle::guard::Guard,
    observe,
    transaction::{self, Database, Lent, Once, Origin, Outer, Running, Whose},
};

/// A bare `transactional`: the pool that the `Locks` was given for the type of database.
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

/// `once`: what to claim in it, for a call that happens once.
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
    // The body comes after the answers of a database.
    call.frame.takes_time();
    let origin = origin(call, spec, source);
    Box::pin(async move {
        let origin = origin?;
        let locks = call.guard.locks();
        let hold = call.guard.hold();
        let fence = locks.databases().fence();
        if let Origin::Pool(pool) = &origin
            && let Some(lent) = locks.databases().lent(pool)
        {
            return Box::pin(begin_lent(call, spec, lent, once)).await;
        }
        let mut joined_in = None;
        let begun = match origin {
            Origin::Outer(outer) if is_lent::<DB>(call, outer) => {
                Tx::join(Outer::Given(outer), hold, UNFENCED, fence, Whose::Lent, once)
            }
            Origin::Outer(outer) => {
                let whose = whose::<DB>(call, transaction::connection_id::<DB>(outer)).await;
                if let Whose::Ours(pool) | Whose::ByHand(Some(pool)) = &whose {
                    joined_in = Some(pool.clone());
                }
                Tx::join(Outer::Given(outer), hold, spec, fence, whose, once)
            }
            origin => Tx::begin_once(origin, hold, spec, locks.background(), fence, locks.grace(), once),
        };
        let mut tx = begun.await.map_err(before_the_body)?;
        if let Some(nested) = nested(call, spec, &tx) {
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

/// How calls run in a test's transaction. A fence row would stay locked until the test ends, and block other tests.
const UNFENCED: TxSpec = TxSpec { isolation: None, unfenced: true, requires_new: false };

/// Begins in a savepoint of a test's transaction. The calls inside see it as a transaction of this call's own.
async fn begin_lent<'a, DB: Database>(
    call: &Call,
    spec: TxSpec,
    lent: Arc<Lent<DB>>,
    once: Option<Arc<Once>>,
) -> Result<Tx<'a, DB>, Error> {
    let (hold, fence) = (call.guard.hold(), call.guard.locks().databases().fence());
    let around = call.frame.find_transaction(|_, open| {
        std::ptr::addr_eq(Arc::as_ptr(&open.running), Arc::as_ptr(&lent)).then_some(open.function)
    });
    if let Some(outer) = around {
        let reason = if spec.requires_new {
            "a `TestTransaction` has no second connection for `requires_new`"
        } else {
            UNSEEN
        };
        return Err(Error::NestedTransaction { path: hold.path().clone(), outer, reason });
    }
    let outer = lent.borrow(hold).await.map_err(before_the_body)?;
    let connection = transaction::connection_id::<DB>(&outer);
    let tx = Tx::join(outer, hold, UNFENCED, fence, Whose::Lent, once).await.map_err(before_the_body)?;
    let (function, joined, inside) = (hold.function(), Vec::new(), call.frame.inside());
    call.frame.set_transaction(OpenTransaction { running: lent, connection, function, joined, inside });
    Ok(tx)
}

fn is_lent<DB: Database>(call: &Call, connection: &DB::Connection) -> bool {
    let connection = transaction::connection_id::<DB>(connection);
    call.frame.with_transaction_on(connection, |_, open| open.running.is::<Lent<DB>>()) == Some(true)
}

/// Who has begun the transaction that is joined. Sees to what cannot be done inside of it.
async fn whose<DB: Database>(call: &Call, outer: usize) -> Whose<DB> {
    let databases = call.guard.locks().databases();
    let own = call.frame.with_transaction_on(outer, |_, open| {
        open.running.downcast_ref::<Running<DB>>().map(|running| running.pool().clone())
    });
    if let Some(pool) = own.flatten() {
        return Whose::Ours(pool);
    }
    let installed = databases.pool::<DB>();
    // Where the table would commit that transaction, it is created beside it.
    if let Some(pool) = installed.as_ref().filter(|_| !DB::CREATES_WITHIN) {
        databases.fence().create_table(pool).await;
    }
    Whose::ByHand(installed)
}

/// What is said of a call whose body never ran: there was nothing to stop.
pub(super) fn before_the_body(error: Error) -> Error {
    match error {
        Error::Overrun { path, held, .. } => Error::Database {
            path,
            source: Cause::new(format!(
                "no connection of the pool, no answer to BEGIN or no way past an older transaction of the same path \
                 within the {held:.1?} that the lock may be held; enlarge the pool or allow a longer `timeout`"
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
                what: "this `Locks` has no pool for the type of database of the `#[tx]` parameter: give it one with \
                       `Locks::builder(..).pool(pool)`, or name one with `transactional(pool = ..)`",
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

/// A second transaction of the same call chain in the same database would not see what the first has written, and might
/// wait for it.
fn check_nesting<DB: Database>(call: &Call, spec: TxSpec, pool: &Pool<DB>) -> Result<(), Error> {
    let hold = call.guard.hold();
    let options = pool.connect_options();
    let refused = call.frame.find_transaction(|outer, open| {
        let around = open.running.downcast_ref::<Running<DB>>()?;
        if !around.is_in_the_place_of(&options) {
            return None;
        }
        let reason = if !spec.requires_new {
            UNSEEN
        } else if DB::ONE_WRITER {
            "this database has one writer at a time, so it would wait for the outer one"
        } else if outer.shares_path_with(hold) && !spec.unfenced {
            "on the same path it would wait for the fence row that the outer one has raised"
        } else {
            return None;
        };
        Some(Error::NestedTransaction { path: hold.path().clone(), outer: open.function, reason })
    });
    refused.map_or(Ok(()), Err)
}

const UNSEEN: &str =
    "it would not see what that one has written (if that is meant, write `transactional(requires_new)`)";

/// The same once the server has said which database the transaction is in: one may be reached under several names.
fn nested<DB: Database>(call: &Call, spec: TxSpec, tx: &Tx<'_, DB>) -> Option<Error> {
    let running = tx.running().filter(|_| !spec.requires_new)?;
    call.frame.find_transaction(|_, open| {
        let around = open.running.downcast_ref::<Running<DB>>()?;
        DB::is_same_database(&around.mark, &running.mark).then(|| Error::NestedTransaction {
            path: call.guard.path().clone(),
            outer: open.function,
            reason: UNSEEN,
        })
    })
}

/// The lock of a call that joins is kept until the outer transaction has ended, if that is one of ours. If not, only the
/// fence row is there to keep the next holder's transaction waiting.
fn check_joining<DB: Database>(call: &Call, connection: &DB::Connection) -> Result<(), Error> {
    let connection = transaction::connection_id::<DB>(connection);
    call.frame.with_transaction_on(connection, |_, _| ()).ok_or_else(|| Error::Config {
        reason: format!(
            "lock \"{}\" would be free before the transaction that it joins is committed: that one was not begun by \
             `#[zk_lock]`, so `unfenced` cannot be used with it",
            call.guard.path()
        ),
    })
}

/// What the body works with.
pub fn open<'t, T: TxParam>(tx: &'t mut Tx<'_, T::Database>) -> Boxed<'t, Result<T::Slot<'t>, Error>> {
    transaction::open::<T>(tx)
}

/// Lends it to the body.
pub fn param<'s, 't, T: TxParam>(slot: &'s mut T::Slot<'t>) -> &'s mut T::Param<'t>
where
    't: 's,
{
    transaction::param::<T>(slot)
}

/// What a body came to, and whether that commits.
#[derive(Debug)]
pub struct Verdict<R> {
    pub(super) value: R,
    pub(super) end: End,
}

/// How a transaction is to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Commit,
    /// The same with a record of it, so that the call may always be repeated.
    CommitOnce,
    RollBack,
    /// Nothing was done: an earlier call has given the answer.
    Repeat,
}

/// Ends the body's part of the transaction.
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

/// What is to become of the transaction of a body that came to its end.
pub(crate) fn judge<R>(
    call: &Call,
    output: Result<R, Interrupted>,
    commits: impl FnOnce(&R) -> bool,
) -> Result<Verdict<R>, Error> {
    let value = output.map_err(|interrupted| interrupted.error(call.guard.hold()))?;
    let end = if commits(&value) { End::Commit } else { End::RollBack };
    Ok(Verdict { value, end })
}

/// Commits or rolls back, then gives the lock back.
pub async fn finish<R, DB: Database>(
    call: Call,
    mut tx: Tx<'_, DB>,
    verdict: Result<Verdict<R>, Error>,
) -> Result<R, Error> {
    let (value, outcome) = match verdict {
        Ok(Verdict { value, end: End::Commit }) => return commit(call, tx).await.map(|()| value),
        Ok(Verdict { value, end: End::CommitOnce }) => {
            return commit(call, tx).await.map(|()| value).map_err(Error::of_once);
        }
        Ok(Verdict { value, end: End::RollBack }) => match tx.misled().await {
            // Not the body's own error: that may come of what it should not have seen.
            Some(error) => (Err(error), ""),
            None => (Ok(value), "rolled back"),
        },
        Ok(Verdict { value, end: End::Repeat }) => {
            // It has read the record alone, as it is now. Asked all the same, since that ends the watch.
            drop(tx.misled().await);
            (Ok(value), "repeated")
        }
        Err(error) => (Err(error), ""),
    };
    let is_undone = tx.rollback().await;
    if let Some(open) = call.frame.take_transaction()
        && is_undone
    {
        open.inside.undone();
    }
    match value {
        Ok(value) => match call.guard.hold().check() {
            Ok(()) if is_undone => {
                observe::outcome(call.guard.span(), outcome);
                Ok(value)
            }
            // The body's own error stays what it is: with some it says just that, as after a deadlock on MySQL.
            Ok(()) => {
                tracing::warn!(
                    target: "zklock", path = %call.guard.path(), function = call.guard.hold().function(),
                    "the transaction of a body that failed had ended before it was rolled back, or its end is not known: what \
                     the body did after that may stand"
                );
                observe::outcome(call.guard.span(), "unknown");
                Ok(value)
            }
            // The body's own error may be no more than how it came to notice.
            Err(reason) => {
                let error = call.guard.hold().error(reason).with_rolled_back(is_undone);
                Err(Box::pin(failed(call, error)).await)
            }
        },
        Err(error) => Err(Box::pin(failed(call, transaction::after_rollback::<DB>(error, is_undone))).await),
    }
}

/// Ends a call whose own transaction has come to nothing, if that is what `error` says.
async fn failed(call: Call, error: Error) -> Error {
    let error = if call.frame.may_stand() { error.with_more_standing() } else { error };
    end(call, error).await
}

async fn commit<DB: Database>(call: Call, mut tx: Tx<'_, DB>) -> Result<(), Error> {
    if tx.is_joined() {
        let mut joining = Joining { call: Some(call), connection: tx.connection_id(), outcome: "unknown" };
        let Err(error) = tx.commit().await else {
            joining.outcome = "joined";
            return Ok(());
        };
        // What was done may have joined all the same: with the lock that is over, the outer transaction is not committed.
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
    let refused = if tx.running().is_some_and(|running| running.behind.get().is_some())
        && let Some(error) = Box::pin(tx.misled()).await
    {
        Some(error)
    } else if hold.is_disconnected() || joined.clone().any(|hold| hold.is_disconnected()) {
        Box::pin(transaction::reconnected(hold, call.guard.locks().background())).await.err()
    } else {
        None
    };
    // What joined is a part of this commit: from here on nobody can take those locks either.
    let lost = refused.or_else(|| {
        joined
            .map(|hold| hold.start_joined_commit().map_err(|reason| hold.error(reason)))
            .find_map(Result::err)
    });
    let committed = match lost {
        None => tx.commit().await,
        Some(error) => Err(transaction::after_rollback::<DB>(error, tx.rollback().await)),
    };
    let Err(error) = committed else {
        drop(open);
        observe::outcome(call.guard.span(), "committed");
        return Ok(());
    };
    if let Some(open) = open
        && error.says_undone()
    {
        open.inside.undone();
    }
    Err(Box::pin(failed(call, error)).await)
}

/// A call that becomes a part of the outer transaction, or may have: also when it is dropped on the way.
///
/// What was written under the lock is not committed before the outer transaction is: the lock stays until then.
struct Joining {
    /// `None` once it is known that nothing has joined.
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
        // An outer transaction that is not zklock's: its fence row keeps the next holder's transaction waiting.
        drop(guard);
    }
}

/// Gives the lock back after a BEGIN that failed.
pub async fn abandon<R>(call: Call, error: Error) -> Result<R, Error> {
    Err(Box::pin(end(call, error)).await)
}
