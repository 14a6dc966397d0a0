//! Uses a savepoint to check whether the open transaction is still the one that zklock began.

use crate::{
    error::Error,
    hold::Hold,
    transaction::{
        driver::{Database, innermost_savepoint, symptoms},
        errors::{Source, not_committed},
    },
};

/// Returns whether `error` reports a missing savepoint other than `savepoint`. If so, the caller
/// should send its statement again.
///
/// Such an error comes from an earlier rollback, which sqlx queued for a dropped nested
/// transaction. The caller's statement has not been sent.
pub(crate) fn is_stale_reply(error: &sqlx::Error, savepoint: &str) -> bool {
    symptoms::is_no_savepoint(error, "") && !symptoms::is_no_savepoint(error, savepoint)
}

/// The result of trying to roll back to a savepoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SavepointState {
    /// The savepoint's transaction is still open, and the work after the savepoint has been undone. On InnoDB,
    /// the work after the guard savepoint remains until the transaction is rolled back.
    Intact,
    /// The savepoint's transaction has ended.
    Gone,
    Unknown,
}

/// Rolls back to `savepoint` to learn whether its transaction is still open, unless the preceding
/// `error` already answers that.
///
/// This works in a failed transaction, which rejects other statements. If the body ended the
/// transaction and began another, the savepoint does not exist there.
pub(crate) async fn probe_savepoint<DB: Database>(
    connection: &mut DB::Connection,
    savepoint: &str,
    error: Option<&sqlx::Error>,
) -> SavepointState {
    match error {
        Some(error) if symptoms::is_no_savepoint(error, savepoint) => return SavepointState::Gone,
        None | Some(sqlx::Error::Database(_)) => {}
        Some(_) => return SavepointState::Unknown,
    }

    loop {
        return match DB::probe(connection, savepoint).await {
            Ok(()) => SavepointState::Intact,
            Err(error) if is_stale_reply(&error, savepoint) => continue,
            Err(error) if symptoms::is_no_savepoint(&error, savepoint) => SavepointState::Gone,
            Err(_) => SavepointState::Unknown,
        };
    }
}

/// Calls [`probe_savepoint`] up to three times. A cancelled statement may still have an error
/// pending, which arrives in place of the probe's reply.
pub(crate) async fn probe_savepoint_with_retries<DB: Database>(
    connection: &mut DB::Connection,
    savepoint: &str,
) -> SavepointState {
    for _ in 0..2 {
        let state = probe_savepoint::<DB>(connection, savepoint, None).await;
        if state != SavepointState::Unknown {
            return state;
        }
    }
    probe_savepoint::<DB>(connection, savepoint, None).await
}

/// Rolls back to `savepoint`. Returns its state, and whether none of the writes after it can remain.
pub(crate) async fn undo_to<DB: Database>(
    connection: &mut DB::Connection,
    savepoint: &str,
) -> sqlx::Result<(SavepointState, bool)> {
    loop {
        let state = probe_savepoint_with_retries::<DB>(connection, savepoint).await;
        if state != SavepointState::Intact {
            return Ok((state, false));
        }

        match DB::has_undone_all(connection).await {
            // A cluster has rolled the transaction back since the probe, so the next probe finds no savepoint.
            Err(error) if symptoms::is_conflict(&error) => {}
            is_undone => return Ok((state, is_undone?)),
        }
    }
}

/// Finds out whether a transaction has ended, although sqlx still counts a nested one. That happens on SQLite if the
/// rollback of the nested transaction has failed. The result is never [`SavepointState::Intact`], because nothing
/// outside the nested transaction is undone.
pub(crate) async fn probe_nested<DB: Database>(connection: &mut DB::Connection) -> SavepointState {
    let innermost = innermost_savepoint::<DB>(connection);
    match probe_savepoint::<DB>(connection, &innermost, None).await {
        SavepointState::Gone => SavepointState::Gone,
        SavepointState::Intact | SavepointState::Unknown => SavepointState::Unknown,
    }
}

/// Builds the [`not_committed`] error after the writes of the user's function have been rolled back
/// to a savepoint. The error has `rolled_back: false` unless the server confirms that all writes
/// were undone. Call this directly after the rollback.
pub(crate) async fn undone<DB: Database>(
    connection: &mut DB::Connection,
    hold: &Hold,
    source: impl Into<Source>,
) -> Error {
    let error = not_committed(hold, source);
    match DB::has_undone_all(connection).await {
        Ok(true) => error,
        Ok(false) | Err(_) => error.with_possible_commits(),
    }
}
