//! Runs the steps of a transactional call around a closure.

use std::sync::Arc;

use super::{
    acquire::LockRequest,
    chain::note_failure,
    granted::end,
    joining::acquire_in,
    route,
    transactional::{
        engine::{engine, finish, replay_without_lock, store_result},
        once::{ResultCodec, abandon, stored_result},
        verdict::judge,
    },
};
use crate::{
    error::Error,
    observe::Refusal,
    transaction::{Database, Once, Source, TxSpec},
};

const SPEC: TxSpec = TxSpec { isolation: None, unfenced: false, requires_new: false };

/// An idempotency key, and the functions that store and read its result of type `R`.
type Key<R> = (Arc<Once>, ResultCodec<R>);

/// Acquires the lock, runs `body` in a transaction from `source`, and commits if `body` returns `Ok`.
pub(crate) async fn run<'a, DB: Database, T, E: From<Error>>(
    request: Result<LockRequest, Error>,
    mut source: impl Source<'a, DB>,
    key: Option<Key<Result<T, E>>>,
    body: impl AsyncFnOnce(&mut DB::Connection) -> Result<T, E>,
) -> Result<T, E> {
    let request = request.map_err(note_failure)?;
    let (once, codec) = key.unzip();
    let locks = request.locks.clone();
    let kind = request.options.kind;
    if kind.is_shared() {
        let method = if once.is_some() { "once" } else { "transaction" };
        let reason = format!(
            "`Lock::{method}` needs an exclusive lock to fence its transaction; use a mutex or a write lock"
        );
        return Err(note_failure(Error::config(reason)).into());
    }

    let via = route::via(&locks, kind, SPEC, &source, once.as_ref());
    let mut refusal = Refusal::default();
    let acquired = acquire_in::<DB>(request, via, source.outer());
    let mut call = match (refusal.defer(acquired).await, &once, &codec) {
        (Ok(call), ..) => call,
        (Err(busy @ Error::Busy { .. }), Some(once), Some(codec)) => {
            let replay = replay_without_lock(Some(&locks), source.origin(), Ok(once.clone()), codec, busy);
            return refusal.finish(replay.await).map_err(note_failure)?;
        }
        (Err(error), ..) => return Err(note_failure(error).into()),
    };

    let begun = engine().begin(&mut call, SPEC, source.origin(), once, false);
    let mut tx = match (begun.await, &codec) {
        (Ok(tx), _) => tx,
        (Err(error), Some(codec)) => {
            return abandon(call, error, codec).await.map_err(note_failure)?;
        }
        (Err(error), None) => return Err(note_failure(end(call, error).await).into()),
    };

    let stored = codec.as_ref().and_then(|codec| stored_result(&mut tx, codec));
    let verdict = if let Some(stored) = stored {
        stored
    } else {
        let output = call.guard.supervise_in(call.frame.clone(), body(tx.connection()?)).await;
        let verdict = judge(&call, output, Result::is_ok);
        match &codec {
            Some(codec) => store_result(&call, &mut tx, codec, verdict).await,
            None => verdict,
        }
    };

    finish(call, tx, verdict).await.map_err(note_failure)?
}
