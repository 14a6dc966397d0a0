//! What the reaper logs. Each message describes the whole call, and appears once for it.

use std::sync::Arc;

use crate::{
    hold::{Hold, State, Warning},
    observe::log,
};

/// Returns the advice for a `call` that is exceeding its `timeout`. It blames the holder's work only if that may be
/// running. Returns `None` if the call has already ended, and so reports the cause in its own error.
pub(super) fn overrun_details(call: &Hold) -> Option<&'static str> {
    if matches!(call.state(), State::Ended(_)) {
        None
    } else if call.has_body() && !call.is_blocking() {
        Some(", stopping the body; do less work, or increase `timeout`")
    } else if may_be_running(call) {
        Some("; do less work, or increase `timeout`")
    } else {
        Some(
            " while no body was running; the call was probably waiting for a connection or for a server's reply, so \
             check the pool and the servers before you increase `timeout`",
        )
    }
}

pub(super) fn overrun(hold: &Arc<Hold>, details: Option<&str>) {
    // A kept lock has only followed the deadline of a transaction, whose own lock gets the warning.
    let Some(details) = details.filter(|_| !hold.has_overdue_keeper()) else { return };
    if !hold.claim_warning(Warning::Overrun) {
        return;
    }

    if hold.path().is_none() {
        log!(warn: function = hold.function(), held = ?hold.held_for(),
            "a transaction without a lock was held past its timeout{details}");
    } else {
        log!(warn: function = hold.function(), path = %hold.path(), paths = hold.list_length(),
            token = %hold.token(), held = ?hold.held_for(), "the lock was held past its timeout{details}");
    }
}

pub(super) fn slow_commit(hold: &Arc<Hold>) {
    if hold.claim_warning(Warning::SlowCommit) {
        log!(warn: function = hold.function(), path = %hold.path(), paths = hold.list_length(),
            "the lock's timeout passed while COMMIT is in flight; zklock keeps the lock and is waiting for the \
            database's reply");
    }
}

/// Explains why the call has not released `hold` within the grace period.
pub(super) fn late_release(hold: &Arc<Hold>, has_transaction: bool) {
    if !hold.claim_warning(Warning::LateRelease) {
        return;
    }

    let call = hold.call();
    let what = if call.is_blocking() {
        "a blocking function is still running after its lock has ended. zklock cannot stop a thread and is \
         releasing the lock, so the next holder may run beside this function; call `Guard::check` between \
         its steps, and make sure that its `timeout` is long enough"
    } else if call.has_body() && has_transaction {
        "the locked function does not yield (the body blocks its thread, or its future is not polled). \
         zklock is aborting the transaction and releasing the lock, so the function's COMMIT will be \
         refused; check the function for blocking calls"
    } else if call.has_body() {
        "the locked function does not yield (the body blocks its thread, or its future is not polled). \
         zklock is releasing the lock, so the next holder may run beside this function; check the function \
         for blocking calls"
    } else if has_transaction {
        "a transaction has not ended, although its body has stopped. Either the Tokio runtime of the call is \
         not running its tasks (it is blocked, or is single-threaded and outside `block_on`), or the \
         database is down or slow. zklock is aborting the transaction and releasing the lock"
    } else if call.has_plain_guard() {
        "a `Guard` was kept after its lock had ended. zklock is releasing the lock, so the code that \
         owns the guard keeps running without protection; run such code in `Guard::run` to stop the \
         code in time"
    } else {
        "a call has not released its lock in time, although its body is not running. Either the Tokio runtime \
         of the call is overloaded or blocked, or the call is waiting for the database. zklock is releasing \
         the lock"
    };
    log!(error: function = hold.function(), path = %hold.path(), paths = hold.list_length(),
        token = %hold.token(), held = ?hold.held_for(), "{what}");
}

pub(super) fn forced_release(hold: &Arc<Hold>) {
    if !hold.claim_warning(Warning::ForcedRelease) {
        return;
    }

    let advice = if may_be_running(&hold.call()) {
        "; the previous holder may still be running, so check its work outside the database"
    } else {
        ""
    };
    log!(warn: function = hold.function(), path = %hold.path(), paths = hold.list_length(),
        token = %hold.token(), "lock released by force{advice}");
}

/// Returns whether the application's code may be running under the lock of `call`.
fn may_be_running(call: &Hold) -> bool {
    call.has_body() || call.is_blocking() || call.has_plain_guard()
}
