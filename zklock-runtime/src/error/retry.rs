//! Decides whether a call may be retried, from an error of any type.

use std::{cell::Cell, error::Error as StdError};

use super::Error;

/// Returns `true` if a `transactional` call that failed with `error` can safely be repeated, and a
/// later attempt may succeed. Unlike [`Error::is_retryable`], this also covers the body's errors.
///
/// The function searches `error` and its sources. If it finds a zklock [`Error`], that error
/// decides. An error of a database library whose cargo feature is on is retryable if it reports a conflict with another
/// transaction: a serialization failure, a deadlock, or a row or file that stayed locked. No other
/// error is retryable, not even a broken connection, whose last statement may have taken effect.
///
/// Prefer the attribute's option `retry`, which also knows what the body has committed. In a loop of your own,
/// repeat exactly one transaction, and stop at an error that [may have committed](Error::may_have_committed),
/// because the error of a later attempt would hide that outcome.
///
/// Retry the outermost transaction. Once a nested call has committed a transaction of its own, as with
/// `requires_new`, zklock's errors from the rest of the outer call are therefore not retryable. For the
/// body's own errors, the answer assumes that all of its writes were rolled back. That is not true for
/// such nested calls, for other connections or non-transactional tables, or if `commit_if` commits the error.
///
/// ```
/// # use zklock_runtime as zklock;
/// let error: Box<dyn std::error::Error> = "insufficient funds".into();
/// assert!(!zklock::is_retryable(&*error)); // `&*error` also works for an `anyhow::Error`
/// ```
pub fn is_retryable(error: &(dyn StdError + 'static)) -> bool {
    LAST_VISITED.set(None);
    let source = error.source();
    if let Some(is_retryable) = LAST_VISITED.take() {
        return is_retryable;
    }
    #[cfg(all(feature = "sea-orm", feature = "sqlx"))]
    if let Some(sea_orm::RuntimeErr::SqlxError(error)) = error.downcast_ref() {
        return is_retryable(&**error);
    }
    #[cfg(feature = "sqlx")]
    if let Some(reply) = error.downcast_ref::<Box<dyn sqlx::error::DatabaseError>>() {
        return is_conflict(&**reply);
    }
    #[cfg(feature = "sqlx-0_8")]
    if let Some(reply) = error.downcast_ref::<Box<dyn sqlx_0_8::error::DatabaseError>>() {
        let reply = reply.try_downcast_ref::<sqlx_0_8::postgres::PgDatabaseError>();
        return reply.is_some_and(|reply| is_postgres_conflict(reply.code()));
    }
    #[cfg(feature = "tokio-postgres-0_7")]
    if let Some(reply) = error.downcast_ref::<tokio_postgres::error::DbError>() {
        return is_postgres_conflict(reply.code().code());
    }
    #[cfg(any(feature = "diesel-2", feature = "diesel-async-0_9"))]
    if let Some(code) = error.downcast_ref().and_then(super::diesel::sqlstate) {
        return is_postgres_conflict(&code);
    }
    #[cfg(any(feature = "diesel-2", feature = "diesel-async-0_9"))]
    if source.is_none() {
        return super::diesel::hidden_sqlstate(error).is_some_and(is_postgres_conflict);
    }
    source.is_some_and(is_retryable)
}

#[cfg(feature = "postgres")]
fn is_postgres_conflict(sqlstate: &str) -> bool {
    use super::code::pg;
    matches!(sqlstate, pg::SERIALIZATION_FAILURE | pg::DEADLOCK | pg::LOCK_NOT_AVAILABLE)
}

/// Returns whether a statement failed because of another transaction. The type of `reply` is
/// checked first, because the codes of the databases overlap.
#[cfg(feature = "sqlx")]
fn is_conflict(reply: &dyn sqlx::error::DatabaseError) -> bool {
    #[cfg(feature = "postgres")]
    if let Some(reply) = reply.try_downcast_ref::<sqlx::postgres::PgDatabaseError>() {
        return is_postgres_conflict(reply.code());
    }
    #[cfg(feature = "mysql")]
    if let Some(reply) = reply.try_downcast_ref::<sqlx::mysql::MySqlDatabaseError>() {
        use super::code::my;
        // 1205 is the timeout of a wait for a row lock, and 3572 is the failure of `NOWAIT`.
        return matches!(reply.number(), my::DEADLOCK | my::RECORD_CHANGED | 1205 | 3572);
    }
    #[cfg(feature = "sqlite")]
    if reply.try_downcast_ref::<sqlx::sqlite::SqliteError>().is_some() {
        use super::code::sqlite;
        let extended = reply.code().and_then(|code| code.parse::<u32>().ok());
        return extended.is_some_and(|code| matches!(code & 0xff, sqlite::BUSY | sqlite::LOCKED));
    }
    false
}

thread_local! {
    /// Whether the last [`Error`] whose `source` this thread asked for is retryable. This is a thread-local,
    /// because `source` has no parameter through which `is_retryable` could receive the answer.
    static LAST_VISITED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Lets [`is_retryable`] notice `error`. `Error::source` calls this function.
///
/// Downcasting would miss an `Error` inside an `Arc` or behind thiserror's `transparent`, because
/// those wrappers only forward `source`. The search would then find the deadlock that caused a
/// `TransactionEnded`, and would allow the retry of a call that was partly committed.
pub(super) fn visit(error: &Error) {
    LAST_VISITED.set(Some(error.is_retryable() && !error.follows_commit()));
}
