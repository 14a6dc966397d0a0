//! The error type of zklock.
//!
//! This file defines the variants, and `constructors` builds them. Each variant has an `outcome`, which holds what
//! its documented fields do not say, including the links to the calls around it (`callers`). `retry_safety` decides
//! from these facts whether a call may have committed, and whether a retry is safe. An error never claims that writes
//! were rolled back unless that is known (G12). `retry` extends that decision to the errors of a body, for the option
//! `retry` with the help of `attempt` and `failover`. `classify` names an error, `cause` interprets the underlying
//! error of a driver, and `message` has the text of each error. `http` and `axum` build responses.

mod attempt;
#[cfg(feature = "axum")]
mod axum;
mod callers;
mod cause;
mod classify;
pub(crate) mod client_fault;
#[cfg(feature = "sqlx")]
pub(crate) mod code;
mod constructors;
#[cfg(any(feature = "diesel-2", feature = "diesel-async-0_9"))]
pub(crate) mod diesel;
mod dns;
mod facts;
mod failover;
mod http;
pub(crate) mod login;
pub(crate) mod message;
mod retry;
mod retry_safety;
#[cfg(feature = "sea-orm")]
mod sea_orm;

use std::{convert::Infallible, error::Error as StdError, time::Duration};

#[cfg(feature = "axum")]
pub(crate) use self::axum::KEY_HEADER;
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(crate) use self::cause::is_tls_mistake;
pub(crate) use self::{
    attempt::FailedAttempt,
    callers::{CallEnd, EnclosingCall},
    facts::{ErrorFacts, Topic},
};
pub use self::{
    cause::Cause,
    retry::{is_retryable, may_have_committed},
};
use crate::path::LockPath;

/// The reason why a locked call failed, or why its outcome is unknown.
///
/// Each message says what happened, to which path, and what to do next. Messages may be reworded,
/// so use [`kind`](Error::kind) in logs and metrics. [`is_retryable`](Error::is_retryable) says
/// whether it is safe and useful to repeat the call.
/// [The manual](../zklock/manual/reference/errors/index.html) has a table of all variants.
///
/// After [`CommitUnknown`](Error::CommitUnknown) and [`TransactionEnded`](Error::TransactionEnded),
/// the body's writes may or may not have been committed. [`Overrun`](Error::Overrun),
/// [`Lost`](Error::Lost) and [`NotCommitted`](Error::NotCommitted) have a `rolled_back` field that
/// says whether all writes are known to have been undone. A joined call sets that field before its caller's transaction
/// has ended, so prefer [`may_have_committed`](Error::may_have_committed), which also reflects a later rollback.
///
/// The errors of a transaction without a lock have the `path` `(no lock)`.
///
/// Every variant is `#[non_exhaustive]`, so a pattern needs `..`, as in `Error::Closed { .. }`. Tests can build an
/// error with [`for_test`](Error::for_test).
///
/// The message includes the underlying cause, and [`source`](std::error::Error::source) returns the
/// same cause for downcasting. Log the error with `{error}`. If you also print the chain of
/// sources, as anyhow's `{:#}` does, the cause appears twice.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
/// # use zklock_runtime as zklock;
/// use std::time::Duration;
/// use zklock::{Error, Locks};
///
/// let locks = Locks::memory();
/// let _holder = locks.mutex("/orders/42").timeout(None).acquire().await?;
///
/// let error = locks.mutex("/orders/42").wait(Duration::ZERO).acquire().await.unwrap_err();
/// assert!(matches!(error, Error::Busy { .. }));
/// assert_eq!(error.kind(), "busy");
/// assert!(error.is_retryable() && !error.may_have_committed());
/// # Ok::<_, zklock::Error>(()) }).unwrap();
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Error {
    /// The lock was not granted within `wait`, so the body did not run.
    ///
    /// A call that is nested inside another lock may give up sooner, so that the outer call can
    /// finish within its `timeout`. Such a call can wait longer only if the outer `timeout` is
    /// raised too. See [`Lock::wait`](crate::Lock::wait).
    #[non_exhaustive]
    Busy {
        /// The path that the call waited for.
        path: LockPath,
        /// How long the call waited.
        waited: Duration,
        /// The identity of the last known holder of the lock, if the store reported one.
        holder: Option<String>,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// The lock was held for longer than its `timeout`.
    ///
    /// zklock stopped the body, ended its transaction (if any) and released the lock. Code that
    /// holds a guard without using [`Guard::run`](crate::Guard::run) cannot be stopped; it only
    /// receives this error from the guard's methods.
    #[non_exhaustive]
    Overrun {
        /// The path that was locked.
        path: LockPath,
        /// How long the lock was held.
        held: Duration,
        /// `true` if the body had not started, or if all of its writes are known to have been
        /// rolled back.
        ///
        /// If this is `false`, some writes may have been committed. That is the case if the body
        /// had no transaction or ended the transaction itself, if a nested call had its own
        /// transaction, or if the database did not confirm the rollback in time.
        rolled_back: bool,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// The lock was lost while the body ran.
    ///
    /// zklock stopped the body and ended its transaction (if any). Code that holds a guard without
    /// using [`Guard::run`](crate::Guard::run) cannot be stopped; it only receives this error from
    /// the guard's methods. If an operator has broken a transaction lock, the body may have run to its
    /// end before the call noticed.
    #[non_exhaustive]
    Lost {
        /// The path that was locked.
        path: LockPath,
        /// Why the lock was lost.
        reason: LostReason,
        /// `true` if the body had not started, or if all of its writes are known to have been
        /// rolled back. [`Overrun`](Self::Overrun) lists the cases in which this is `false`.
        rolled_back: bool,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// A newer holder of the lock has already written to the database, so this transaction was
    /// rolled back.
    #[non_exhaustive]
    Fenced {
        /// The path that was locked.
        path: LockPath,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// The fence table or the path's row belongs to a different lock store
    /// ([`Ensemble`](crate::Ensemble)) or ZooKeeper chroot. Their locks do not exclude each other, so
    /// the transaction was refused.
    #[non_exhaustive]
    ForeignFence {
        /// The path that was locked.
        path: LockPath,
        /// The id of the ensemble that owns the table or the row. It equals `ours` if only the chroot differs.
        theirs: String,
        /// The id of the ensemble that this process is connected to.
        ours: String,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// zklock did not commit the call's transaction, or the database refused the COMMIT.
    #[non_exhaustive]
    NotCommitted {
        /// The path that was locked.
        path: LockPath,
        /// `true` if all of the body's writes were part of this transaction, and so were rolled
        /// back.
        ///
        /// If this is `false`, some writes may have been committed. Either the database did not
        /// confirm the rollback, or a nested call had its own transaction, or, on MariaDB and
        /// MySQL, the body wrote to a non-transactional table (`MyISAM`, `Aria` or `MEMORY`).
        ///
        /// On PostgreSQL, this field assumes that the body does not end the transaction itself. If
        /// the body keeps writing after its own `ROLLBACK` or failed `COMMIT`, and the connection breaks
        /// before zklock notices, those writes are committed even though this field is `true`.
        rolled_back: bool,
        /// The error that prevented the commit.
        source: Cause,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// zklock sent COMMIT but received no conclusive reply, so the transaction may or may not have
    /// been committed.
    ///
    /// Check the data before you retry, unless [`is_retryable`](Error::is_retryable) returns `true`,
    /// as it usually does for a call with `once`.
    #[non_exhaustive]
    CommitUnknown {
        /// The path that was locked.
        path: LockPath,
        /// The error that prevented the reply from arriving.
        source: Cause,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// The transaction ended, or may have ended, before zklock sent COMMIT.
    ///
    /// Either the body ended the transaction with its own COMMIT or with DDL, or the database
    /// rolled the transaction back and the body went on. SQLite then commits the later statements one by one. A
    /// call also gets this error if its connection failed and zklock cannot rule these cases out.
    /// Check the data before you retry.
    ///
    /// On PostgreSQL, a body cannot commit a transaction that zklock has begun. The server fails that
    /// COMMIT, rolls the transaction back, and closes the connection. This does not apply to a read-only transaction,
    /// or to a call with `read` or `permits` and without `once`.
    ///
    /// This error replaces the body's own error if a nested call has failed too, because the error of that
    /// call would invite a retry.
    ///
    /// On MariaDB and MySQL, a nested call also gets this error if the database rolls back the outer
    /// transaction while the call waits for its lock, as after a deadlock. That error is retryable.
    #[non_exhaustive]
    TransactionEnded {
        /// The path that was locked.
        path: LockPath,
        /// The error that revealed that the transaction had ended.
        source: Cause,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// The path, or a value inserted into a path template, cannot name a lock. See [`LockPath`] for
    /// the rules.
    #[non_exhaustive]
    InvalidPath {
        /// The rejected path, template or value.
        path: String,
        /// The argument that supplied the rejected value, as it is written in the template.
        argument: Option<String>,
        /// The rule that the path or value violates.
        reason: String,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// The idempotency key of a call with `once` is invalid. The call did not request the lock.
    #[non_exhaustive]
    InvalidKey {
        /// The rejected key.
        key: String,
        /// The argument that supplied the key, as it is written in the attribute.
        argument: Option<String>,
        /// The rule that the key violates.
        reason: String,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// The idempotency key of a call with `once` has already committed in another function, under
    /// another path, or with different `same` values. This call changed nothing.
    #[non_exhaustive]
    KeyReused {
        /// The path that was locked.
        path: LockPath,
        /// The idempotency key.
        key: String,
        /// How this call differs from the call that first used the key.
        reason: String,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// Other calls have used up the attempts of a [job](crate::OncePerJob) in this period, and none has
    /// stored a success. This call did not run the body.
    #[non_exhaustive]
    JobFailed {
        /// The path of the job.
        path: LockPath,
        /// The number of attempts that were made.
        attempts: u32,
        /// `false` if the body of the last attempt returned an error. `true` if that attempt stored no
        /// outcome, for example after a crash or an overrun. It may have done any part of its work.
        interrupted: bool,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// The requested lock is incompatible with an existing one.
    ///
    /// This happens when fair and unfair (`fair = false`) locks meet on one path, when one path is
    /// below another path that has an unfair lock, when contenders declare different numbers of
    /// `permits`, or when a reader requests the write lock on its own path.
    #[non_exhaustive]
    WrongKind {
        /// The requested path.
        path: LockPath,
        /// A description of the conflicting lock.
        found: String,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// Waiting for the lock would deadlock: its holder is waiting, directly or indirectly, for a
    /// lock that the caller holds. Only one call of such a cycle gets this error.
    ///
    /// A cycle within one [`Locks`](crate::Locks) is found at once, and a cycle across processes usually within a
    /// second. Calls that lock their paths as one list, with [`Locks::all`](crate::Locks::all), form no cycle.
    #[non_exhaustive]
    Deadlock {
        /// The requested path.
        path: LockPath,
        /// The paths that form the cycle, in the order in which their holders wait for each other. The list is empty
        /// if PostgreSQL has found the cycle in the application's transaction, as happens with a cycle through a row lock.
        cycle: Vec<LockPath>,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// A transactional function was called inside another function's transaction on the same
    /// database, without joining that transaction.
    #[non_exhaustive]
    NestedTransaction {
        /// The path that the inner function locks.
        path: LockPath,
        /// The name of the outer function, whose transaction is open.
        outer: &'static str,
        /// Why the inner function cannot start its own transaction.
        reason: &'static str,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// The attribute names no [`Locks`](crate::Locks) and none is installed, or the `Locks` has no
    /// pool for the function's type of database.
    #[non_exhaustive]
    NotInstalled {
        /// A message that says whether the `Locks` or the pool is missing.
        what: &'static str,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// No server of the lock store responded in time, or the server responded that it cannot grant
    /// locks at the moment, for example because it is read-only. The message says which.
    #[non_exhaustive]
    Unavailable {
        /// The addresses of the servers that were tried.
        servers: String,
        /// How long zklock kept trying.
        waited: Duration,
        /// The error from the last attempt, if there was one.
        source: Option<Cause>,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// The lock store denied access, for example because of a wrong password or a missing
    /// permission.
    #[non_exhaustive]
    Refused {
        /// The requested path, if the request concerned one.
        path: Option<LockPath>,
        /// The permission that is missing, or the credentials that were rejected.
        reason: String,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// The `Locks` has been closed or is shutting down, so the body did not run.
    #[non_exhaustive]
    Closed {
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// The configuration or the request cannot work, for example because of a malformed address, an
    /// unsupported option or a missing table. A lock inside a transaction also gets this error if it would break one of
    /// [the two rules](../zklock/manual/guides/nested_locks/index.html#the-two-rules).
    #[non_exhaustive]
    Config {
        /// A message that describes the problem and how to fix it.
        reason: String,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// The lock store returned an error that zklock cannot recover from.
    #[non_exhaustive]
    Backend {
        /// The requested path, if the request concerned one.
        path: Option<LockPath>,
        /// The error that the lock store returned.
        source: Cause,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// Cleaning up or adopting the rows of the fence table failed.
    #[non_exhaustive]
    FenceTable {
        /// The error that the database returned.
        source: Cause,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// Before the body ran, the database returned an error or did not respond within the lock's
    /// `timeout`. Nothing was written.
    #[non_exhaustive]
    Database {
        /// The path that was locked.
        path: LockPath,
        /// The error that the database or its driver returned.
        source: Cause,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// The call was refused, and did not ask for its lock.
    ///
    /// zklock refuses a new call if at least 100 calls of this `Locks` wait for the same lock or the same pool, and
    /// that queue has been moving too slowly to serve the call within its `wait`. It never refuses a job or an inner
    /// call, but a call in a spawned task is neither. A call also gets this error if it exceeds [`max_calls`](crate::LocksBuilder::max_calls), or if earlier
    /// calls have kept its pool busy for its whole `wait`.
    #[non_exhaustive]
    Overloaded {
        /// The requested path. For a list, this is a path that has too many open calls, or the first one.
        path: LockPath,
        /// The limit on all open calls, of which one path gets at most half, rounded up. This is `usize::MAX` if the
        /// `Locks` has no limit.
        max_calls: usize,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
    /// zklock has reached a state that its design rules out, which is a bug in zklock. The call may have committed.
    #[non_exhaustive]
    Internal {
        /// The assumption that did not hold.
        reason: String,
        #[doc(hidden)]
        outcome: ErrorFacts,
    },
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        retry::visit(self);
        match self {
            Self::NotCommitted { source, .. }
            | Self::CommitUnknown { source, .. }
            | Self::TransactionEnded { source, .. }
            | Self::Backend { source, .. }
            | Self::Database { source, .. }
            | Self::FenceTable { source, .. }
            | Self::Unavailable { source: Some(source), .. } => Some(source.inner()),
            _ => None,
        }
    }
}

/// Lets methods that accept `impl TryInto<LockPath>` take a `LockPath` itself, whose conversion
/// cannot fail.
impl From<Infallible> for Error {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

/// The reason why a lock is no longer held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LostReason {
    /// The lock store did not acknowledge a heartbeat in time, so it may already have granted the
    /// lock to another process.
    Unconfirmed,
    /// The lock store was unreachable from the end of the body until the lock's `timeout`, so
    /// nothing was committed.
    Disconnected,
    /// The lock store expired the session of this process.
    SessionExpired,
    /// The holder's entry in the lock store (a ZooKeeper node, a row or a Redis entry) was deleted
    /// externally while its session was still alive, or an operator broke its transaction lock.
    NodeGone,
    /// The lock's `timeout` elapsed, and zklock released the lock.
    Overrun,
    /// The `Locks` was closed, or the limit for its shutdown passed.
    Closed,
    /// The guard was released.
    Released,
    /// A lock with a TTL could not be resumed, because it had expired or had been released.
    Expired,
}
