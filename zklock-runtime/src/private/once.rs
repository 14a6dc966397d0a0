//! The functions that the macro calls for `once`. They build the idempotency key, and adapt the
//! steps of `call::transactional::once`.

pub mod equal;
pub mod returns;
pub mod same;

use std::{fmt::Display, marker::PhantomData, panic::Location, sync::Arc};

pub use inventory::submit as declare;

use super::{Call, Limit, Request, transaction::Source};
pub(super) use crate::call::transactional::once::ResultCodec;
use crate::{
    boxed::BoxFuture,
    call::transactional::{
        engine::{engine, replay_without_lock},
        once::{abandon, set_replayed},
    },
    error::Error,
    function_id::{FunctionId, Instance},
    handle::locks::Locks,
    path::{LockPath, list::Paths},
    transaction::{Impossible, Tx, TxParam, TxSpec},
};
pub use crate::{
    call::transactional::{
        engine::store_result,
        once::{answers, stored_result},
    },
    transaction::{DeclaredLocks, DeclaredName, Once, OnceSpec, Replay},
};

/// Builds the idempotency key of a call. `key` and `same` have one value for each `Part::Value` of
/// the corresponding template in `spec`.
pub fn once(
    spec: &'static OnceSpec,
    path: Result<LockPath, Error>,
    key: &[&dyn Display],
    same: &[Result<String, Error>],
) -> Result<Arc<Once>, Error> {
    once_all(spec, &path.map(Paths::from), key, same)
}

/// Builds the idempotency key of a call that locks several paths.
pub fn once_all(
    spec: &'static OnceSpec,
    paths: &Result<Paths, Error>,
    key: &[&dyn Display],
    same: &[Result<String, Error>],
) -> Result<Arc<Once>, Error> {
    set_replayed(false);
    let same = same.iter().map(|text| Ok(text.as_ref().map_err(Clone::clone)? as &dyn Display));
    let same = same.collect::<Result<Vec<_>, Error>>()?;
    Once::new(spec, paths.as_ref().map_err(Clone::clone)?, key, &same).map(Arc::new)
}

/// Wraps a value of the `same` option for the traits in [`same`].
#[derive(Debug)]
pub struct Same<'a, T: ?Sized>(pub &'a T);

/// Stands for the return type `R` in the traits in [`returns`] and [`equal`].
#[derive(Debug)]
pub struct Returns<R>(pub PhantomData<R>);

/// Applies a `keep` that is an expression to a key that [`once`] or [`once_all`] has just built.
pub fn with_keep(once: Result<Arc<Once>, Error>, keep: Limit) -> Result<Arc<Once>, Error> {
    let mut once = once?;
    Arc::get_mut(&mut once).ok_or(Impossible::KeyAlreadyShared)?.set_keep(keep.or(None))?;
    Ok(once)
}

/// Returns the path to lock, or the error of an invalid key, so that the call fails before it
/// acquires the lock.
pub fn path_of(once: &Result<Arc<Once>, Error>) -> Result<LockPath, Error> {
    once.as_ref().map(|once| once.first_path.clone()).map_err(Clone::clone)
}

/// Returns the paths to lock, or the error of an invalid key, so that the call fails before it
/// acquires any lock.
pub fn paths_of(once: &Result<Arc<Once>, Error>, paths: Result<Paths, Error>) -> Result<Paths, Error> {
    once.as_ref().map_err(Clone::clone)?;
    paths
}

/// Makes `request` fail if another function has the name of `once`. `connection` is the type of the caller's
/// transaction, if `self` contains that transaction.
#[track_caller]
pub fn claim_name(
    request: Request,
    once: &Result<Arc<Once>, Error>,
    instance: &'static Instance,
    connection: Option<&'static str>,
) -> Request {
    let location = Some(Location::caller());
    Request(request.0.and_then(|request| {
        let once = once.as_ref().map_err(Clone::clone)?;
        let function =
            FunctionId { name: request.options.function, location, instance: Some(instance), connection };
        request.locks.databases().once_names().claim(once, function).map(|()| request)
    }))
}

/// Begins the transaction of a call, and claims its idempotency key.
pub fn begin_once<'f, 'a: 'f, T, S>(
    call: &'f mut Call,
    spec: &'static TxSpec,
    source: S,
    once: Result<Arc<Once>, Error>,
) -> BoxFuture<'f, Result<Tx<'a, T::Database>, Error>>
where
    T: TxParam,
    S: Source<'a, T::Database>,
{
    match once {
        Ok(once) => engine().begin(call, *spec, source.origin(), Some(once), T::IS_NESTED),
        Err(error) => Box::pin(std::future::ready(Err(error))),
    }
}

/// Ends a call after [`begin_once`] has failed.
pub fn abandon_once<R>(call: Call, error: Error, codec: &ResultCodec<R>) -> BoxFuture<'_, Result<R, Error>> {
    Box::pin(abandon(call, error, codec))
}

/// Returns whether a call that failed to get its lock with `error` should try [`without_lock`].
pub fn is_busy(error: &Error) -> bool {
    matches!(error, Error::Busy { .. })
}

/// Returns the stored result for a call that did not get its lock, if an earlier call with the same
/// key has finished. Otherwise returns the error `busy`.
pub fn without_lock<'f, 'a: 'f, T, S, R: 'f>(
    locks: Option<&Locks>,
    source: S,
    once: Result<Arc<Once>, Error>,
    codec: &'f ResultCodec<R>,
    busy: Error,
) -> BoxFuture<'f, Result<R, Error>>
where
    T: TxParam,
    S: Source<'a, T::Database>,
{
    replay_without_lock::<T::Database, R>(locks, source.origin(), once, codec, busy)
}
