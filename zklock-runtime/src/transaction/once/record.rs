//! Claims an idempotency key by inserting its record into `zklock_once`.

use std::sync::{Arc, atomic::Ordering};

use super::{CLAIM_TRIES, in_flight::InFlight};
use crate::{
    error::{Cause, Error},
    transaction::{
        driver::records::{Claimed, Claims, PendingResult, Record, Scope},
        once_key::Once,
    },
};

/// The state of an idempotency key within one transaction.
#[derive(Debug)]
pub(crate) struct Claim {
    pub(crate) once: Arc<Once>,
    /// The name of the table that holds the key's record.
    pub(crate) table: Arc<str>,
    pub(crate) state: State,
}

impl Claim {
    /// Creates the state for the first call with an idempotency key, which has just inserted the
    /// key's record. The key is registered as running on `connection`, so that a nested call with
    /// the same key can be detected.
    pub(crate) fn first<C: ?Sized>(connection: &C, table: &Arc<str>, once: &Arc<Once>) -> Self {
        // The key was free, so no earlier attempt has left a record.
        once.has_unconfirmed_rollback.store(false, Ordering::Relaxed);

        let running = InFlight::new(address(connection), once.clone());
        Self { once: once.clone(), table: table.clone(), state: State::Runs { _in_flight: running } }
    }

    /// Returns whether the body is going to run.
    pub(crate) fn is_first(&self) -> bool {
        matches!(self.state, State::Runs { .. })
    }

    /// Returns the error for a key whose record [may be a leftover](may_be_leftover).
    pub(crate) fn leftover_error(&self) -> Option<Error> {
        if !matches!(&self.state, State::Repeats(record) if may_be_leftover(record, &self.once)) {
            return None;
        }

        let reason = format!(
            "an attempt failed before its COMMIT, and the next attempt found a record of the `once` key {:?}. \
             Either the body has committed a part of its work by itself, or another call with that key has succeeded",
            self.once.shown_key()
        );
        Some(Error::interrupted(self.once.first_path.clone(), Cause::new(reason)))
    }

    /// Takes the result that still has to be stored before COMMIT, if there is one.
    pub(crate) fn pending_result(&mut self) -> Option<PendingResult> {
        let State::Ends(answer) = &mut self.state else { return None };
        Some(PendingResult {
            once: self.once.clone(),
            table: self.table.clone(),
            answer: std::mem::take(answer),
        })
    }
}

/// Returns whether an earlier attempt of this call may have left `record` behind without finishing.
///
/// A body's own COMMIT also commits the key's record. If the body has closed PostgreSQL's guard cursor, that record
/// looks like the one of a call that has returned `()` or `None`. Only a stored result proves a success.
pub(super) fn may_be_leftover(record: &Record, once: &Once) -> bool {
    record.answer.is_none() && once.has_unconfirmed_rollback.load(Ordering::Relaxed)
}

#[derive(Debug)]
pub(crate) enum State {
    /// This is the first call with the key, and its body has not produced a result to store yet.
    Runs { _in_flight: InFlight },
    /// This call is a repeat, and the field is the first call's record.
    Repeats(Record),
    /// This call runs inside the call that claimed the same key.
    Nested,
    /// The first call with the key has finished with this serialized result. The result is written
    /// to the record later, together with the last check before COMMIT.
    Ends(String),
    /// The body has run, and nothing is left to store.
    Over,
    /// The body does not run, because the key was already used.
    Skipped,
}

/// Claims the key on `connection`, or finds the record of an earlier call. Every spelling claims its key here or in
/// [`finish_claim`].
pub(crate) async fn claim<DB: Claims<C>, C: ?Sized>(
    connection: &mut C,
    scope: Scope,
    table: &Arc<str>,
    once: &Arc<Once>,
) -> sqlx::Result<Claim> {
    let claimed = DB::insert_record(connection, scope, table, once).await?;
    finish_claim::<DB, C>(connection, claimed, scope, table, once).await?.ok_or_else(not_written)
}

/// Does the rest of [`claim`], after a first attempt to insert the record had the outcome `claimed`. Returns `None`
/// if the fence row has refused that attempt, and the key has no record.
pub(crate) async fn finish_claim<DB: Claims<C>, C: ?Sized>(
    connection: &mut C,
    mut claimed: Claimed,
    scope: Scope,
    table: &Arc<str>,
    once: &Arc<Once>,
) -> sqlx::Result<Option<Claim>> {
    let found = |state| Some(Claim { once: once.clone(), table: table.clone(), state });

    for _ in 0..CLAIM_TRIES {
        match claimed {
            Claimed::First => return Ok(Some(Claim::first(connection, table, once))),
            Claimed::Repeat if InFlight::is_around(address(connection), once) => {
                return Ok(found(State::Nested));
            }
            Claimed::Repeat | Claimed::Refused => {}
        }

        match DB::read_record(connection, table, once).await? {
            // A stored result is valid even if the fence row has rejected this call's token.
            Some(record) if !record.is_expired => return Ok(found(State::Repeats(record))),
            _ if claimed == Claimed::Refused => return Ok(None),
            Some(_) => DB::expire(connection, scope, table, once).await?,
            // Another connection has just deleted the record.
            None => {}
        }
        claimed = DB::insert_record(connection, scope, table, once).await?;
    }

    let reason = "the key's record exists in `zklock_once`, but cannot be read; check that no row security policy \
                  or trigger hides the record";
    Err(sqlx::Error::Configuration(reason.into()))
}

/// Returns the same as `connection_id`, but for a connection of any library.
fn address<C: ?Sized>(connection: &C) -> usize {
    std::ptr::from_ref(connection).addr()
}

/// Returns the error for a write to `zklock_once` that has matched no row. A retry cannot cure it.
pub(crate) fn not_written() -> sqlx::Error {
    let reason = "the key's record in `zklock_once` could not be written; check that no row security policy \
                  or trigger hides the record, and that the body does not change it";
    sqlx::Error::Configuration(reason.into())
}
