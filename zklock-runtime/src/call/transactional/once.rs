//! Returns the stored result of a repeated call, or stores the result of a first call (G14).

use std::{cell::Cell, sync::Arc, time::Duration};

use super::{
    storable::StorableResult,
    verdict::{End, Verdict},
};
use crate::{
    call::{
        chain,
        granted::{Call, end},
    },
    error::{Cause, Error, ErrorFacts, Topic},
    handle::locks::Locks,
    transaction::{
        BoxFuture, Database, Impossible, JoinStart, NotStorable, Once, Origin, OuterOwner, Record, State, Tx,
        UNFINISHED, connection_id, finished_record, finished_record_beside, replication,
    },
};

/// The functions that serialize and deserialize a result of type `R`. Only [`answers`] requires `R:
/// StorableResult`, so a missing impl causes a single compiler error.
pub struct ResultCodec<R> {
    pub(crate) keep: fn(&R) -> Result<String, NotStorable>,
    pub(crate) replay: fn(&Record) -> Result<R, serde_json::Error>,
    /// These functions replace `keep` for a value and for an error whose type has `PartialEq`.
    pub(crate) if_equal: Option<[IfEqual<R>; 2]>,
}

/// Returns the text to store for a result that equals its restored copy, and an error for one that differs.
/// Returns `None` if the function cannot compare this result.
pub(crate) type IfEqual<R> = fn(&R) -> Option<Result<String, NotStorable>>;

impl<R> ResultCodec<R> {
    fn serialize(&self, result: &R) -> Result<String, NotStorable> {
        let compared = self.if_equal.iter().flatten().find_map(|if_equal| if_equal(result));
        compared.unwrap_or_else(|| (self.keep)(result))
    }
}

impl_debug!([R] ResultCodec<R>);

/// Returns the serialization functions for the return type `R`.
pub fn answers<R: StorableResult<Via>, Via>() -> ResultCodec<R> {
    ResultCodec { keep: R::store, replay: R::restore, if_equal: None }
}

/// Returns the stored result if the key has been used before. Returns `None` if this is the first
/// call, whose body should run.
pub fn stored_result<R, DB: Database>(
    tx: &mut Tx<'_, DB>,
    codec: &ResultCodec<R>,
) -> Option<Result<Verdict<R>, Error>> {
    let claim = tx.claim()?;
    let record = match std::mem::replace(&mut claim.state, State::Skipped) {
        State::Repeats(record) => record,
        runs @ State::Runs { .. } => {
            claim.state = runs;
            return None;
        }
        State::Nested => return Some(Err(nested(&claim.once))),
        State::Ends(_) | State::Over | State::Skipped => {
            return Some(Err(Impossible::ClaimExaminedTwice.into()));
        }
    };

    let value = decode_record(&claim.once, &record, codec);
    Some(value.map(|value| Verdict { value, end: End::Repeat }))
}

/// Returns the proof that must succeed before a call returns the stored result that `tx` has found, if it needs
/// one. Await the proof after the rollback, because `tx` may have locked the record.
pub(super) async fn replication_proof<DB: Database>(
    tx: &mut Tx<'_, DB>,
) -> Option<BoxFuture<'static, replication::Proof>> {
    let once = tx.claim()?.once.clone();
    if !replication::needs_proof::<DB>(tx.connection().ok()?, &once).await {
        return None;
    }

    let pool = tx.running()?.pool().clone();
    let table = tx.claim()?.table.clone();
    Some(Box::pin(replication::confirm_record(pool, table, once)))
}

/// Returns the record of a finished call with the key `once`, for a call that did not get its lock.
pub(super) async fn find_record<DB: Database>(
    locks: Locks,
    origin: Origin<'_, DB>,
    once: Arc<Once>,
) -> Result<Option<Record>, Error> {
    let outer = match origin {
        Origin::Installed => {
            let Some(pool) = locks.databases().pool() else { return Ok(None) };
            return Ok(look_up::<DB>(&locks, pool, once).await);
        }
        Origin::Pool(pool) => return Ok(look_up(&locks, pool, once).await),
        Origin::Outer(outer) => outer,
        Origin::Pending(outer) => {
            let Ok(outer) = outer.await else { return Ok(None) };
            outer
        }
    };

    look_up_beside::<DB>(&locks, outer, false, once).await
}

/// Ends a `once` call whose transaction did not begin. If the call gave up waiting for its fence rows
/// but found the record of an earlier call, this returns the stored result instead of `error`.
pub(crate) async fn abandon<R>(mut call: Call, error: Error, codec: &ResultCodec<R>) -> Result<R, Error> {
    let Some(repeats) = call.repeats.take() else { return Err(end(call, error).await) };
    call.guard.span().waited_in_vain();
    let result = replayed(&repeats.0, &repeats.1, codec);
    crate::observe::outcome(call.guard.span(), result.as_ref().map_or_else(Error::kind, |_| "repeated"));
    result
}

/// Looks up the record that [`abandon`] returns, for a joined call whose fence rows have stayed locked.
pub(super) async fn note_repeat<DB: Database>(call: &mut Call, start: &mut JoinStart<'_, DB>) {
    let Some((connection, once)) = start.key() else { return };
    let record = look_up_beside::<DB>(call.guard.locks(), connection, true, once.clone()).await;
    // The rollback to the call's savepoint, which comes next, recovers the transaction from an error.
    call.repeats = record.ok().flatten().map(|record| Box::new((once, record)));
}

/// Returns the record of an earlier call with the key `once`, if that call has finished.
pub(super) async fn look_up<DB: Database>(
    locks: &Locks,
    pool: sqlx::Pool<DB>,
    once: Arc<Once>,
) -> Option<Record> {
    let states = locks.databases().pool_states();
    let record = finished_record(pool.clone(), states, once.clone(), lookup_time()).await?;

    let table = states.of(&pool).tables.names().once;
    replication::confirm_record(pool, table, once).await.is_ok().then_some(record)
}

/// Does the same as [`look_up`] for a call in the open transaction on `connection`. `has_snapshot` says
/// that this transaction has already run a query. After an error, the transaction may be aborted.
pub(crate) fn look_up_beside<'f, DB: Database>(
    locks: &'f Locks,
    connection: &'f mut DB::Connection,
    has_snapshot: bool,
    once: Arc<Once>,
) -> BoxFuture<'f, Result<Option<Record>, Error>> {
    let own = chain::current().and_then(|frame| frame.transaction_on::<DB>(connection_id::<DB>(connection)));
    let owner = own.map_or_else(|| OuterOwner::Manual(locks.databases().pool()), OuterOwner::Ours);
    let states = locks.databases().pool_states();

    let path = once.first_path.clone();
    let record = finished_record_beside::<DB>(connection, owner, has_snapshot, states, once, lookup_time());
    Box::pin(async move { record.await.map_err(|error| error.before_the_body(&path)) })
}

/// Returns the time limit for a lookup. Inside other locks, that is at most a quarter of their remaining
/// time, so that the enclosing calls still have time to roll back.
pub(crate) fn lookup_time() -> Duration {
    let mut time_limit = LOOKUP_TIMEOUT;
    if let Some(frame) = chain::current() {
        frame.each_hold(|hold| time_limit = time_limit.min(hold.remaining().unwrap_or(Duration::MAX) / 4));
    }
    time_limit
}

/// The time limit for looking up the stored result of an idempotency key after the call has failed
/// to get its lock.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Does the same as [`decode_record`], and tells `track_replay` that the call has returned that result.
pub(crate) fn replayed<R>(once: &Once, record: &Record, codec: &ResultCodec<R>) -> Result<R, Error> {
    let result = decode_record(once, record, codec)?;
    set_replayed(true);
    Ok(result)
}

/// Checks that `record` belongs to the same request as `once`, and deserializes its result.
///
/// The record proves the first call's commit, because it was written in the same transaction. A record that
/// is marked as unfinished was committed before the end of its body.
fn decode_record<R>(once: &Once, record: &Record, codec: &ResultCodec<R>) -> Result<R, Error> {
    let path = &once.first_path;
    let key = once.shown_key();
    let reused = |reason| Error::KeyReused {
        path: path.clone(),
        key: key.to_owned(),
        reason,
        outcome: ErrorFacts::PLAIN,
    };

    if record.function != once.function {
        return Err(reused(format!(
            "its record belongs to `{first}`, and this is `{}`. If `{first}` is this function's former name, set \
             `name` to {first:?}. Any other function needs keys of its own, so give it a `key` and no `scope`",
            once.function,
            first = record.function,
        )));
    }
    if !once.accepts_path(&record.path) {
        return Err(reused(format!(
            "it has committed under another path, \"{}\", and a repeat must lock at least one path that this record \
             names. Of a list beyond 512 bytes, a record has only the first paths, or a hash that needs the same list",
            record.path
        )));
    }
    if !once.accepts_parameters(record.parameters.as_deref()) {
        return Err(reused(
            "it has committed with other parameters, and a repeat must not change `same`".to_owned(),
        ));
    }

    if record.answer.as_deref() == Some(UNFINISHED) {
        return Err(Error::ended(
            path.clone(),
            Cause::new(format!(
                "the first call with the `once` key {key:?} was partly committed and did not finish; \
                 repair its data, then delete the key's row from `zklock_once`"
            )),
        )
        .about(Topic::EarlierCall));
    }

    (codec.replay)(record).map_err(|error| {
        Error::config(format!(
            "the first call with the `once` key {key:?} {} has committed, but its stored result \
             cannot be read as the current return type of `{}`; keep that type compatible with stored results: \
             {error}",
            path.under_lock(),
            once.function
        ))
        .about(Topic::StoredResult)
    })
}

pub(crate) fn nested(once: &Once) -> Error {
    Error::config(format!(
        "`{}` was called inside of itself {} with the same `once` key {:?}. The outer \
         call has no result to repeat yet; give the inner call another key",
        once.function,
        once.first_path.under_lock(),
        once.shown_key()
    ))
}

/// Stores the serialized result `answer` in the `once` record, or leaves that to the commit.
pub(super) async fn store_result<DB: Database>(
    call: &Call,
    tx: &mut Tx<'_, DB>,
    answer: String,
) -> Result<(), Error> {
    let is_own = tx.running().is_some();
    let claim = tx.claim().ok_or(Impossible::NoClaim)?;
    let once = claim.once.clone();
    let table = claim.table.clone();
    claim.state = State::Over;

    if DB::STORES_AFTER_CHECK && is_own {
        claim.state = State::Ends(answer);
    } else {
        let hold = call.guard.hold();
        let noted = tokio::select! {
            biased;
            noted = DB::store_result(tx.connection()?, &table, &once, &answer) => noted,
            reason = hold.ended() => return Err(hold.error(reason)),
        };
        noted.map_err(|error| crate::transaction::not_stored(hold, error))?;
    }
    Ok(())
}

/// Returns the form in which `value` is stored.
pub(crate) fn serialized<R>(once: &Once, codec: &ResultCodec<R>, value: &R) -> Result<String, Error> {
    codec.serialize(value).map_err(|why| {
        Error::config(format!(
            "the result of `{}` {} cannot be stored for `once`, so it was not committed: \
             {why}",
            once.function,
            once.first_path.under_lock()
        ))
    })
}

tokio::task_local! {
    /// Whether the latest `once` call inside `track_replay` returned a stored result.
    pub(crate) static IS_REPLAYED: Cell<bool>;
}

/// Tells the enclosing `track_replay`, if there is one, whether the latest `once` call returned a
/// stored result.
pub(crate) fn set_replayed(is_replayed: bool) {
    let _ = IS_REPLAYED.try_with(|flag| flag.set(is_replayed));
}
