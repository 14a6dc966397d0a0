//! The functions that the macro calls for `transactional`, in this order: `via`, `enter_transaction`,
//! `begin`, `open`, `param`, `close` and `finish`. They adapt the steps of `call::transactional`.
//! The macro calls `param` inside the body, and passes that body to `run`.

use std::sync::Arc;

use super::{Call, Interrupted, Kind, Locks, Request, Via};
use crate::{
    boxed::BoxFuture,
    call::{
        joining::{acquire_for_own, acquire_in},
        route,
        transactional::{
            engine::engine,
            step::{Step, WithValue},
            verdict::{End, judge},
        },
    },
    error::Error,
    path::LockPath,
    transaction::Once,
};
pub use crate::{
    call::transactional::{engine::finish, verdict::Verdict},
    transaction::{Installed, Isolation, Source, Tx, TxParam, TxSpec},
};

/// Replaces the path of a `#[transactional]` function, which takes no lock.
pub fn no_path() -> Result<LockPath, Error> {
    Ok(LockPath::none())
}

/// Returns how a call whose connection comes from `source` should acquire its lock.
pub fn via<'a, T, S>(
    kind: Kind,
    locks: Option<&Locks>,
    spec: &'static TxSpec,
    source: &S,
    once: Option<&Arc<Once>>,
) -> Via
where
    T: TxParam,
    S: Source<'a, T::Database>,
{
    // If there is no `Locks`, `enter_transaction` reports that.
    let locks = locks.cloned().map_or_else(Locks::default_of_call, Ok);
    locks.map_or(Via::Queue, |locks| route::via(&locks, kind, *spec, source, once))
}

/// Returns a future that acquires the locks of a call that begins its own transaction.
pub fn enter_transaction(request: Request, via: Via) -> BoxFuture<'static, Result<Call, Error>> {
    match request.0 {
        Ok(request) => acquire_for_own(request, via),
        Err(error) => Box::pin(std::future::ready(Err(error))),
    }
}

/// Replaces [`enter_transaction`] if `source` may be a transaction.
pub fn enter_joining<'f, 'a, T, S>(
    request: Request,
    via: Via,
    source: &'f mut S,
) -> BoxFuture<'f, Result<Call, Error>>
where
    T: TxParam,
    S: Source<'a, T::Database>,
{
    match request.0 {
        Ok(request) => acquire_in::<T::Database>(request, via, source.outer()),
        Err(error) => Box::pin(std::future::ready(Err(error))),
    }
}

/// Begins the transaction of a call. If the call holds a transaction lock, [`enter_transaction`] has already
/// sent BEGIN, and this only continues that transaction.
pub fn begin<'f, 'a: 'f, T, S>(
    call: &'f mut Call,
    spec: &'static TxSpec,
    source: S,
) -> BoxFuture<'f, Result<Tx<'a, T::Database>, Error>>
where
    T: TxParam,
    S: Source<'a, T::Database>,
{
    engine().begin(call, *spec, source.origin(), None, T::IS_NESTED)
}

/// Creates the temporary value (the slot) from which the user's function borrows its `#[tx]`
/// parameter.
pub fn open<'t, T: TxParam>(tx: &'t mut Tx<'_, T::Database>) -> BoxFuture<'t, Result<T::Slot<'t>, Error>> {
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

/// Decides from the `output` of the user's function whether to commit. Then disposes of `slot`, the
/// temporary value from which the function borrowed its `#[tx]` parameter.
pub fn close<'f, 't: 'f, T, R>(
    call: &'f Call,
    slot: T::Slot<'t>,
    output: Result<R, Interrupted>,
    commits: impl FnOnce(&R) -> bool,
) -> WithValue<'f, Verdict<R>>
where
    T: TxParam + 't,
{
    match judge(call, output, commits) {
        Ok(verdict) => while_held(call, T::close(slot, verdict.end == End::Commit)).with_value(verdict),
        Err(error) => Step::Failed(error).without_value(),
    }
}

fn while_held<'f>(call: &'f Call, work: BoxFuture<'f, Result<(), Error>>) -> Step<'f> {
    let hold = call.guard.hold();
    Step::new(async move {
        tokio::select! {
            biased;
            result = work => result,
            reason = hold.ended() => Err(hold.error(reason)),
        }
    })
}

/// Releases the lock after `begin` has failed, and returns the error.
pub fn abandon<R>(call: Call, error: Error) -> WithValue<'static, R> {
    Step::release(call, error).without_value()
}
