//! The part of an expansion that makes a call happen once: name its effect, begin, give the first answer again or note this one.

use std::{
    fmt::{self, Display},
    sync::Arc,
};

use super::{
    Boxed, Call,
    transaction::{self, Connections, End, Verdict},
};
pub use crate::transaction::{Once, OnceSpec, Replay};
use crate::{
    error::{Cause, Error},
    path::{LockPath, list::Paths},
    transaction::{Database, NOTHING, Record, State, Tx, TxParam, TxSpec, Unkept, keep, replay},
};

/// Names the effect of one call. `key` and `same` hold one value for each `Part::Value`.
pub fn once(
    spec: &'static OnceSpec,
    path: Result<LockPath, Error>,
    key: &[&dyn Display],
    same: &[&dyn Display],
) -> Result<Arc<Once>, Error> {
    let path = path?;
    Once::new(spec, path.clone(), path.as_str(), key, same).map(Arc::new)
}

/// The same for a call that locks several paths.
pub fn once_all(
    spec: &'static OnceSpec,
    paths: &Result<Paths, Error>,
    key: &[&dyn Display],
    same: &[&dyn Display],
) -> Result<Arc<Once>, Error> {
    let paths = paths.as_ref().map_err(Clone::clone)?;
    Once::new(spec, paths.first().clone(), &paths.name(), key, same).map(Arc::new)
}

/// What to lock. A key that cannot be one is told before anything is.
pub fn path_of(once: &Result<Arc<Once>, Error>) -> Result<LockPath, Error> {
    once.as_ref().map(|once| once.path.clone()).map_err(Clone::clone)
}

/// The same for several paths.
pub fn paths_of(once: &Result<Arc<Once>, Error>, paths: Result<Paths, Error>) -> Result<Paths, Error> {
    once.as_ref().map_err(Clone::clone)?;
    paths
}

/// Begins the transaction of a call, and claims its key.
pub fn begin_once<'f, 'a: 'f, T, S>(
    call: &'f Call,
    spec: &'static TxSpec,
    source: S,
    once: Result<Arc<Once>, Error>,
) -> Boxed<'f, Result<Tx<'a, T::Database>, Error>>
where
    T: TxParam,
    S: Connections<'a, T::Database>,
{
    match once {
        Ok(once) => transaction::begin_with::<T::Database, S>(call, *spec, source, Some(once)),
        Err(error) => Box::pin(std::future::ready(Err(error))),
    }
}

/// How answers are kept and given again. The one place that asks for `Replay`: where it is missing, there is one message.
pub struct Answers<R> {
    keep: fn(&R) -> Result<String, Unkept>,
    replay: fn(&Record) -> Result<R, serde_json::Error>,
}

impl<R> fmt::Debug for Answers<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Answers").finish_non_exhaustive()
    }
}

/// Those of the function's return type.
pub fn answers<R: Replay>() -> Answers<R> {
    Answers { keep: keep::<R>, replay: replay::<R> }
}

/// The answer of an earlier call. `None` for the first, whose body is to run.
pub fn earlier<R, DB: Database>(
    call: &Call,
    tx: &mut Tx<'_, DB>,
    answers: &Answers<R>,
) -> Option<Result<Verdict<R>, Error>> {
    let claim = tx.claim()?;
    let record = match std::mem::replace(&mut claim.state, State::Over) {
        State::Repeats(record) => record,
        runs @ State::Runs { .. } => {
            claim.state = runs;
            return None;
        }
        State::Nested => return Some(Err(nested(&claim.once))),
        // Asked once for each call.
        State::Ends(_) | State::Over => return None,
    };
    let (once, path) = (&claim.once, call.guard.path());
    let reused = |reason| Error::KeyReused { path: path.clone(), key: once.key.clone(), reason };
    if record.function != once.function {
        return Some(Err(reused(format!(
            "`{}` has used it, and this is `{}` (if that is its new name: UPDATE zklock_once SET function_name = '{}' WHERE \
             function_name = '{}')",
            record.function,
            once.function,
            once.function.replace('\'', "''"),
            record.function.replace('\'', "''")
        ))));
    }
    if let (Some(first), Some(now)) = (&record.parameters, &once.parameters)
        && first != now
    {
        return Some(Err(reused("the first call had other parameters".to_owned())));
    }
    if record.path != path.as_str() {
        tracing::warn!(
            target: "zklock", %path, first = record.path, key = once.key, function = once.function,
            "a repeat that comes by way of another path gets the first answer; if these are to be two effects, put into the \
             key what tells them apart"
        );
    }
    if DB::COMMITS_BY_DDL && record.answer.is_none() {
        return Some(Err(Error::TransactionEnded {
            path: path.clone(),
            source: Cause::new(format!(
                "the first call for the `once` key {:?} did not come to its end; when its work is put right, delete its row from \
                 `zklock_once`",
                once.key
            )),
        }));
    }
    Some(match (answers.replay)(&record) {
        Ok(value) => Ok(Verdict { value, end: End::Repeat }),
        Err(error) => Err(Error::Config {
            reason: format!(
                "the answer that is kept for the `once` key {:?} of lock \"{path}\" cannot be read as what `{}` returns now: \
                 {error}",
                once.key, once.function
            ),
        }),
    })
}

fn nested(once: &Once) -> Error {
    Error::Config {
        reason: format!(
            "the call of `{}` under lock \"{}\" with the `once` key {:?} is inside of itself: it would be a repeat of what has no \
             answer yet",
            once.function, once.path, once.key
        ),
    }
}

/// Adds the answer to the record, if the transaction is to be committed.
pub async fn note<R, DB: Database>(
    call: &Call,
    tx: &mut Tx<'_, DB>,
    answers: &Answers<R>,
    verdict: Result<Verdict<R>, Error>,
) -> Result<Verdict<R>, Error> {
    let Verdict { value, end } = verdict?;
    let is_own = tx.running().is_some();
    let Some(claim) = tx.claim().filter(|_| matches!(end, End::Commit)) else {
        return Ok(Verdict { value, end });
    };
    let (once, table) = (claim.once.clone(), claim.table.clone());
    claim.state = State::Over;
    let answer = (answers.keep)(&value).map_err(|why| Error::Config {
        reason: format!(
            "what `{}` has returned under lock \"{}\" cannot be kept for `once`, so nothing was committed: {why}",
            once.function, once.path
        ),
    })?;
    if DB::COMMITS_BY_DDL && is_own {
        claim.state = State::Ends(answer);
    } else if answer != NOTHING || DB::COMMITS_BY_DDL {
        let hold = call.guard.hold();
        let noted = tokio::select! {
            biased;
            noted = tx.note(&table, &once, &answer) => noted?,
            reason = hold.ended() => return Err(hold.error(reason)),
        };
        noted.map_err(|error| Error::NotCommitted {
            path: once.path.clone(),
            rolled_back: true,
            source: Cause::new(error),
        })?;
    }
    Ok(Verdict { value, end: End::CommitOnce })
}
