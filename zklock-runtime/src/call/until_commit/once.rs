//! Runs a body at most once per idempotency key, in a PostgreSQL transaction that the caller commits (G14).
//!
//! The claim of the key and the body share a `savepoint`. zklock cannot roll back to that savepoint
//! when the call is dropped, so the key's record is marked as unfinished until the result is stored.
//!
//! If the application drops the call and commits anyway, the mark stays, and repeats fail with `TransactionEnded`.

use std::{fmt::Display, ops::ControlFlow, sync::Arc};

#[cfg(feature = "postgres")]
use super::postgres;
use super::{
    joined::joinable,
    savepoint::{Savepoint, Undone},
    wait_for_turn,
};
#[cfg(feature = "postgres")]
use crate::{
    call::transactional::once::look_up_beside,
    transaction::{Backend, look_up, store_in},
};
use crate::{
    call::{
        granted::{Call, end},
        run_body::Interrupted,
        transactional::{
            after_commit,
            errors::before_joined_body,
            once::{ResultCodec, lookup_time, nested, replayed, serialized, set_replayed},
        },
    },
    error::{
        Cause, Error,
        code::{INTERRUPTIONS, pg},
    },
    handle::locks::Locks,
    observe,
    transaction::{
        BoxFuture, Claim, DynTransaction, Once, SqlError, State, interrupted, joined::conflict::FailedPart,
    },
};

/// The error codes with which a retry would fail to store its result again: a missing privilege, and a
/// read-only transaction.
const PERMANENT: [&str; 2] = ["42501", "25006"];

/// A key that a call has claimed, and whose result is still to be stored.
#[derive(Debug)]
pub struct ClaimedKey {
    once: Arc<Once>,
    table: Arc<str>,
    savepoint: Savepoint,
}

/// Claims the key, or breaks with the stored result of an earlier call.
pub(crate) async fn claim<R>(
    call: &Call,
    tx: &mut dyn DynTransaction,
    once: Arc<Once>,
    codec: &ResultCodec<R>,
) -> Result<ControlFlow<R, ClaimedKey>, Error> {
    let savepoint = Savepoint::of(call);
    savepoint.set(tx).await.map_err(|error| error.before_the_body(&once.first_path))?;

    let error = match insert(call, tx, &savepoint, &once).await {
        Ok(Claim { state: State::Runs { .. }, table, .. }) => {
            after_commit::refuse(call);
            return Ok(ControlFlow::Continue(ClaimedKey { once, table, savepoint }));
        }
        Ok(Claim { state: State::Repeats(record), .. }) => {
            // The caller's transaction may be unusable, but the error must not deny the first call's commit.
            savepoint.release(tx).await.map_err(|error| interrupted(call.guard.hold(), error))?;

            let value = replayed(&once, &record, codec)?;
            observe::outcome(call.guard.span(), "repeated");
            return Ok(ControlFlow::Break(value));
        }
        Ok(_) => nested(&once),
        Err(error) => error,
    };

    let Undone { is_confirmed, failure } = savepoint.undo(call, tx, FailedPart::Start).await;
    if !is_confirmed && failure.is_none() {
        // The insert may still succeed, and the caller's COMMIT would then store an unfinished record.
        let error = Error::not_committed(once.first_path.clone(), Cause::new(error));
        return Err(call.frame.link_to_transaction(error.with_possible_commits()));
    }
    Err(call.frame.link_to_transaction(error))
}

/// Inserts an unfinished record behind `savepoint`, or finds the record of an earlier call.
fn insert<'a>(
    call: &'a Call,
    tx: &'a mut dyn DynTransaction,
    savepoint: &'a Savepoint,
    once: &'a Arc<Once>,
) -> BoxFuture<'a, Result<Claim, Error>> {
    Box::pin(async move {
        if let Some(connection) =
            joinable(tx).filter(|connection| connection.is_begun_by_zklock(call.guard.locks()))
        {
            return connection.claim(call, &savepoint.name, once).await.map_err(before_joined_body);
        }

        #[cfg(feature = "postgres")]
        return postgres::claim(call, tx, once).await;
        #[cfg(not(feature = "postgres"))]
        Err(crate::transaction::Impossible::LockOnUnsupportedDatabase.into())
    })
}

/// Returns the stored result for a call that did not get its lock, or `None` unless an earlier call with
/// the same key has finished. A lookup that may have aborted the transaction gives an error.
pub(crate) async fn replay_without_lock<R>(
    locks: &Locks,
    tx: &mut dyn DynTransaction,
    once: &Arc<Once>,
    codec: &ResultCodec<R>,
) -> Option<Result<R, Error>> {
    // In a shared transaction, the lookup must not see or undo the work of a running call.
    let _turn = match tx.shared_id() {
        Some(transaction) => {
            Some(wait_for_turn(locks, transaction, locks.background().clock().now() + lookup_time()).await?)
        }
        None => None,
    };

    // The attempt to lock has already run a query on PostgreSQL.
    let record = match tx.connection() {
        #[cfg(feature = "postgres")]
        Backend::Postgres(connection) => {
            look_up_beside::<sqlx::Postgres>(locks, connection, true, once.clone()).await
        }
        #[cfg(feature = "postgres")]
        Backend::OtherLibrary => look_up(tx, crate::transaction::ONCE_TABLE, once)
            .await
            .map_err(|error| error.before_the_body(&once.first_path)),
        _ => Ok(None),
    };

    Some(record.transpose()?.and_then(|record| replayed(once, &record, codec)))
}

/// Stores the body's result if it `commits`. Otherwise undoes the claim and the writes of the body.
pub(crate) async fn finish<R>(
    call: Call,
    tx: &mut dyn DynTransaction,
    key: ClaimedKey,
    codec: &ResultCodec<R>,
    output: Result<R, Interrupted>,
    commits: fn(&R) -> bool,
) -> Result<R, Error> {
    set_replayed(false);
    let output = output.map_err(|interrupted| interrupted.error(call.guard.hold()));
    let error = match output.and_then(|value| call.guard.check().map(|()| value)) {
        Ok(value) if !commits(&value) => {
            return match key.roll_back_after_body(&call, tx).await {
                Ok(outcome) => {
                    observe::outcome(call.guard.span(), outcome);
                    Ok(value)
                }
                Err(error) => Err(end(call, error).await),
            };
        }
        Ok(value) => {
            let answer = serialized(&key.once, codec, &value);
            let Err(error) = async { key.store(tx, &answer?).await }.await else {
                observe::outcome(call.guard.span(), "joined");
                return Ok(value);
            };
            error
        }
        Err(error) => error,
    };

    let error = key.roll_back_after_error(&call, tx, error).await;
    Err(end(call, error).await)
}

/// Returns whether a cleanup that has failed with `error` leaves a transaction that must not commit, although that
/// transaction is still open.
fn may_have_aborted(error: &SqlError) -> bool {
    error.sqlstate().is_some_and(|code| INTERRUPTIONS.contains(&code) || code == pg::IN_FAILED_TRANSACTION)
}

/// Returns whether a rollback has failed with `error` because its savepoint is gone. Earlier writes of the caller's
/// transaction may be gone too.
fn has_lost_savepoint(error: &SqlError) -> bool {
    matches!(error.sqlstate(), Some(pg::UNKNOWN_SAVEPOINT | pg::NO_ACTIVE_TRANSACTION))
}

impl ClaimedKey {
    /// Undoes the claim and the writes of the body after an `error` of zklock, and returns the error for the caller.
    async fn roll_back_after_error(&self, call: &Call, tx: &mut dyn DynTransaction, error: Error) -> Error {
        let Undone { is_confirmed, failure } = self.savepoint.undo(call, tx, FailedPart::Finish).await;
        if let Some(failure) = failure.filter(|failure| is_confirmed && may_have_aborted(failure)) {
            return interrupted(call.guard.hold(), failure);
        }

        let is_undone = is_confirmed && !call.frame.may_have_committed();
        if is_undone { error.with_rolled_back(true) } else { error.with_possible_commits() }
    }

    /// Undoes the claim and the writes of a body that has returned its own error, and returns the outcome for the
    /// call's span. The caller may go on after the body's error, so that error gives way to one that the body has not
    /// seen, if the transaction must not commit.
    async fn roll_back_after_body(
        &self,
        call: &Call,
        tx: &mut dyn DynTransaction,
    ) -> Result<&'static str, Error> {
        let Undone { is_confirmed, failure } = self.savepoint.undo(call, tx, FailedPart::Body).await;
        match failure {
            Some(failure) if may_have_aborted(&failure) || has_lost_savepoint(&failure) => {
                Err(interrupted(call.guard.hold(), failure))
            }
            None if is_confirmed => Ok("rolled back"),
            _ => Ok("unknown"),
        }
    }

    /// Replaces the `UNFINISHED` mark in the key's record with `answer`, and releases the savepoint.
    async fn store(&self, tx: &mut dyn DynTransaction, answer: &str) -> Result<(), Error> {
        let not_committed = |source| Error::not_committed(self.once.first_path.clone(), source);
        let refused = |reason: &dyn Display| {
            not_committed(Cause::new(Error::config(format!(
                "the result of `once` cannot be stored: {reason}"
            ))))
        };
        let failed = |error: SqlError| match error.sqlstate() {
            Some(code) if PERMANENT.contains(&code) => refused(&error),
            // The body has ignored the error of a statement, which it would do again in a repeat.
            Some(pg::IN_FAILED_TRANSACTION) => not_committed(Cause::new(error)).permanent(),
            _ => not_committed(Cause::new(error)),
        };

        #[cfg(feature = "postgres")]
        store_in(tx, &self.table, &self.once, answer).await.map_err(|error| match error {
            sqlx::Error::Configuration(reason) => refused(&reason),
            error => failed(SqlError::from_sqlx(error)),
        })?;
        self.savepoint.release(tx).await.map_err(failed)
    }
}
