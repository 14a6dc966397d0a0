//! Finds out whether InnoDB has ended the transaction of a call with `until_commit` and `once` (G12).
//!
//! The tables in `transaction::joined::conflict` say what follows.

use std::error::Error as StdError;

use sqlx::{MySql, MySqlConnection};

use crate::{
    boxed::boxed,
    call::granted::Call,
    error::{Error, code::is_interruption},
    transaction::{
        Conflict, SqlError, TABLE, interrupted,
        joined::{
            conflict::{Fate, Stage},
            recovery::{FailedCall, probe_after_unread_error, roll_back_after_unread_error},
        },
        limits::{RESTORE_TIMEOUT, until_after},
        own::savepoint::SavepointState,
    },
};

/// Returns the fate of the transaction after `error` has answered one of zklock's statements.
pub(super) async fn after_statement(
    call: &Call,
    connection: &mut MySqlConnection,
    stage: Stage,
    error: &(dyn StdError + Send + Sync + 'static),
) -> Fate {
    let failed = failed_call(call, stage);
    let fate = finish_or_kill(call, failed.after_statement::<MySql>(connection, error)).await;
    with_inner_commits(call, fate.unwrap_or_else(|| failed.without_reply(error)))
}

/// Returns the fate of the transaction after the call's rollback has failed with `error`. That rollback would have
/// shown whether an earlier error has ended the transaction, so this asks the server even after an interruption.
pub(super) async fn after_cleanup(
    call: &Call,
    connection: &mut MySqlConnection,
    stage: Stage,
    error: &SqlError,
) -> Fate {
    let failed = failed_call(call, stage);
    let fate = finish_or_kill(call, failed.ask_server::<MySql>(connection, error)).await;
    with_inner_commits(call, fate.unwrap_or_else(|| failed.without_reply(error)))
}

/// Rolls back to `savepoint`, with a message that replaces the transaction if that has ended.
pub(super) async fn return_to(connection: &mut MySqlConnection, savepoint: &str) -> Result<(), SqlError> {
    probe_after_unread_error::<MySql>(connection, savepoint).await.map_err(SqlError::from_sqlx)
}

/// Awaits `step` until a while after the call's lock has ended, and then kills the connection if it is stuck.
pub(super) async fn finish_or_kill<T>(call: &Call, step: impl Future<Output = T>) -> Option<T> {
    let mut step = Box::pin(step);
    match until_after(call.guard.hold(), RESTORE_TIMEOUT, &mut step).await {
        Some(value) => Some(value),
        None => call.read_or_kill(step).await,
    }
}

/// Rolls back to `savepoint` after the body has returned an error of its own. Fails if the transaction has ended
/// with an error that the body has not seen, because the body's error would then not tell the caller to stop.
pub(super) async fn roll_back_after_body(
    call: &Call,
    connection: &mut MySqlConnection,
    savepoint: &str,
) -> Result<Fate, Error> {
    let (state, unread) = roll_back_after_unread_error::<MySql>(connection, savepoint).await;
    if state != SavepointState::Gone {
        return Ok(Fate::Survived);
    }

    // An interruption of the probe has overwritten the body's last error, which may have been a conflict.
    let reported = unread.as_ref().is_some_and(is_interruption).then_some(Conflict::Unconfirmed);
    let (fate, _) = failed_call(call, Stage::Body).after_lost_savepoint::<MySql>(connection, reported).await;
    match unread {
        Some(error) => Err(with_inner_commits(call, fate).explain(interrupted(call.guard.hold(), error))),
        None => Ok(fate),
    }
}

/// Ends the application's connection if it waits for a reply that the server will never send.
pub(super) async fn kill_if_stuck(call: &Call, connection: &mut MySqlConnection) {
    if let Some(kill_switch) = call.frame.kill_switch() {
        boxed(kill_switch.kill_if_stuck(connection)).await;
    }
}

fn failed_call(call: &Call, stage: Stage) -> FailedCall<'_> {
    let fence = (stage != Stage::Start).then(|| (call.guard.hold(), TABLE.into()));
    FailedCall { stage, fence, savepoint: None }
}

/// The rollback of this transaction does not undo what a `requires_new` call in the body has committed.
fn with_inner_commits(call: &Call, fate: Fate) -> Fate {
    if fate.is_retryable() && call.frame.may_have_committed() { Fate::Lost } else { fate }
}
