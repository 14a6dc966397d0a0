//! Locks for synchronous code.
//!
//! Write `#[zk_lock(blocking, ..)]` on a plain `fn`, or call [`Lock::run_blocking`]. Use [`wait`] for every
//! other async function of zklock. Your program needs no async runtime.
//!
//! - `blocking` works with jobs and shared locks, but not with `transactional` or `retry`.
//! - In an async program, take the lock inside `spawn_blocking`. If an async call around it held the lock instead,
//!   cancelling that call would free the lock while the thread runs on.
//! - A call on a path that its thread holds fails with `Config`, unless the inner function has `blocking(reentrant)`.
//! - If a body uses rayon, take its lock outside rayon's pool. A waiting rayon thread runs other jobs, which could
//!   re-enter the lock and lose updates.
//! - Prefer [`wait`] to the `block_on` of a single-threaded runtime, which pauses rollbacks and `after_commit` work
//!   between calls.
//! - Run `wait(locks.shutdown(limit))` before the program exits.

use super::lock::Lock;
use crate::{
    call::{
        blocking::{self, BlockingCall},
        chain::{Reentry, note_failure},
        granted::Call,
    },
    error::Error,
    handle::guard::Guard,
    observe,
};

/// Blocks this thread until a future of zklock has finished, and returns its output.
///
/// ```
/// # use zklock_runtime as zklock;
/// use zklock::{Locks, blocking::wait};
///
/// let locks = wait(Locks::builder("memory:"))?;
/// wait(locks.close());
/// # Ok::<_, zklock::Error>(())
/// ```
///
/// The future runs on this thread, so it does not have to be `Send`. The first call starts one more thread
/// for the whole process, which drives timers, sockets and spawned tasks. The future cannot re-enter a lock
/// that this thread already holds, and gets [`Error::Config`] if it tries.
///
/// sqlx panics if a pooled connection or its transaction is dropped without a runtime, so keep such a value
/// inside one `wait(async { .. })`.
///
/// In async code, use `.await` instead, because this function keeps the other tasks of its thread from running.
/// If a task passes a `FuturesUnordered` whose futures yield, as sqlx does at a login, those futures hang.
///
/// # Panics
///
/// Panics if the operating system refuses to start that thread, or if the caller is a task on that thread. It
/// can also panic in the destructor of a thread-local variable.
pub fn wait<F: IntoFuture>(future: F) -> F::Output {
    blocking::block_on(Reentry::Refused, future).unwrap_or_else(|error| panic!("{error}"))
}

impl Lock {
    /// Blocks this thread until the lock is granted, runs `body`, and releases the lock.
    ///
    /// ```
    /// # use zklock_runtime as zklock;
    /// # let locks = zklock::Locks::memory();
    /// let rows = locks.mutex("/reports/daily").timeout(None).run_blocking(|_guard| 41 + 1)?;
    /// assert_eq!(rows, 42);
    /// # Ok::<_, zklock::Error>(())
    /// ```
    ///
    /// **zklock cannot stop a thread.** If `body` outlasts [`timeout`](Self::timeout) and the
    /// [`grace`](crate::LocksBuilder::grace) period, or if the session is lost, the next holder runs beside it.
    /// You must therefore choose a `timeout`, which may be `None`. Call [`Guard::check`] between the steps of a
    /// long body.
    ///
    /// Even if `body` panics, the call waits up to 5 seconds for the store to confirm the release, so the
    /// program can exit right afterwards. Inside another lock, it waits for at most a tenth of the time that
    /// the outer lock has left.
    ///
    /// # Errors
    ///
    /// - [`Error::Overrun`] or [`Error::Lost`] if the lock ended before `body` returned. The output of `body` is
    ///   dropped, but its effects remain.
    /// - [`Error::Config`] if no `timeout` was chosen, or if this thread already holds one of the paths.
    ///   Also if this thread cannot block, where [`wait`] would panic, or if the process has forked since it
    ///   connected.
    /// - [`Error::Config`] inside a `transactional` call, unless the lock has
    ///   [`ignore_transactions`](Self::ignore_transactions).
    /// - The errors of [`acquire`](Self::acquire).
    ///
    /// # Panics
    ///
    /// Panics if the operating system refuses to start the thread of [`wait`].
    pub fn run_blocking<T>(self, body: impl FnOnce(&Guard) -> T) -> Result<T, Error> {
        self.lock_and_run_blocking(body).map_err(note_failure)
    }

    fn lock_and_run_blocking<T>(self, body: impl FnOnce(&Guard) -> T) -> Result<T, Error> {
        if self.written.timeout_is_default {
            return Err(Error::config(format!(
                "`run_blocking` needs a `timeout` for lock \"{}\", because zklock cannot stop a thread, and the \
                 next holder would run beside a slow body; call `.timeout(..)` with ample time, or with `None`",
                self.paths?.first()
            )));
        }
        let mut blocking = BlockingCall::new(Some(&self.locks));
        let call = blocking.enter(Reentry::Refused, async { Ok(Call::new(self.acquire().await?, false)) })?;
        let result = blocking::run(&call, || body(&call.guard))
            .map_err(|interrupted| interrupted.error(call.guard.hold()))
            .and_then(|output| call.guard.check().map(|()| output));
        observe::outcome(call.guard.span(), result.as_ref().map_or_else(Error::kind, |_| "released"));
        result
    }
}
