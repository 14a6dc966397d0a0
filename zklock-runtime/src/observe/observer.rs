//! The `Observer` trait, and the events that it receives.

use std::time::{Duration, SystemTime};

use super::Health;
use crate::path::LockPath;

/// Receives the [events](Event) of one [`Locks`](crate::Locks), for example to record metrics.
///
/// Register an observer with [`LocksBuilder::observer`](crate::LocksBuilder::observer). With the
/// cargo feature `metrics`, zklock provides `MetricsObserver`.
///
/// zklock calls the observer synchronously, both from the tasks of your calls and from the thread
/// that sends its heartbeats. The observer must therefore return quickly and must not block. If it
/// panics, zklock catches the panic and continues.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
/// # use zklock_runtime as zklock;
/// use zklock::{Event, Locks, Observer};
///
/// struct SlowWaits;
///
/// impl Observer for SlowWaits {
///     fn on_event(&self, event: &Event<'_>) {
///         if let Event::Granted { call, waited, .. } = event
///             && waited.as_secs() >= 1
///         {
///             eprintln!("{} waited {waited:?} for {}", call.function, call.path);
///         }
///     }
/// }
///
/// let locks = Locks::builder("memory:").observer(SlowWaits).await?;
/// # Ok::<_, zklock::Error>(()) }).unwrap();
/// ```
pub trait Observer: Send + Sync + 'static {
    /// Handles one event.
    fn on_event(&self, event: &Event<'_>);
}

/// Something that happened in a [`Locks`](crate::Locks). An [`Observer`] receives these events.
///
/// Each call produces `Requested`, then `Granted` if it gets its lock, and finally `Finished`. A
/// call that fails before it has a path to request, for example with
/// [`Error::InvalidPath`](crate::Error::InvalidPath), produces no events.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Event<'a> {
    /// A call has requested a lock.
    #[non_exhaustive]
    Requested {
        /// The call that requested the lock.
        call: &'a CallInfo,
    },
    /// A call has received its lock.
    #[non_exhaustive]
    Granted {
        /// The call that received the lock.
        call: &'a CallInfo,
        /// The time from the request to the grant.
        waited: Duration,
    },
    /// A call has ended, with or without having received its lock.
    #[non_exhaustive]
    Finished {
        /// The call that ended.
        call: &'a CallInfo,
        /// The time from the request until the grant, or until the call stopped waiting.
        waited: Duration,
        /// How long the call held the lock, or `None` if the lock was never granted.
        held: Option<Duration>,
        /// How the call ended. This is one of the following:
        ///
        /// - `committed`, `rolled back`, `joined`, `released` or `unknown`, as in the call's span.
        /// - `repeated` if a call with `once` returned a stored result, with or without its lock. Also
        ///   if a call with `once_per` got its lock, and found that another call had succeeded.
        /// - `dropped` if the call's future or its guard was dropped.
        /// - The [kind](crate::Error::kind) of the error with which the call failed.
        outcome: &'static str,
    },
    /// The session of this process has ended without a call to `close`, and all of its locks are
    /// lost. zklock opens a new session. The event can arrive up to 100 ms late.
    SessionLost,
    /// The result of [`Locks::health`](crate::Locks::health) has changed. The observer also receives
    /// this event when the `Locks` is created. A change of the connection is reported up to 100 ms
    /// late, so a shorter interruption may not be reported.
    #[non_exhaustive]
    HealthChanged {
        /// The new state.
        health: Health,
    },
    /// This process has begun or ended a term in [`Locks::lead`](crate::Locks::lead).
    #[non_exhaustive]
    LeadershipChanged {
        /// The function that was passed to `lead`, or the function that contains the closure.
        function: &'static str,
        /// The path on which the election is held.
        path: &'a LockPath,
        /// `true` at the start of a term, and `false` at its end.
        is_leader: bool,
    },
    /// A [job](crate::OncePerJob) was called, or its call has learned of a successful run. A call that needs
    /// no lock to find its result produces no other events.
    #[non_exhaustive]
    JobChecked {
        /// The call of the job.
        call: &'a CallInfo,
        /// The start of the successful run by the store's clock, whichever process ran it. This is
        /// `None` in the first event of each call, which has not read the job's record yet.
        last_success: Option<SystemTime>,
    },
}

/// Describes the call that an [`Event`] is about.
///
/// Label metrics with `function` and `template`, which have a fixed number of values. A label with
/// the `path` would create a time series for every order or user that is ever locked.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CallInfo {
    /// The annotated function with its module path, or the name that was given to
    /// [`Lock::function`](crate::Lock::function).
    pub function: &'static str,
    /// The attribute's path template, such as `/orders/{id}`. The templates of a list are separated
    /// by commas. This is `None` if the call does not use the attribute or its path is an
    /// expression.
    pub template: Option<&'static str>,
    /// The requested path. For a list of paths, this is the lowest one.
    pub path: LockPath,
    /// The kind of lock: `fair`, `unfair`, `read`, `write`, `permit` or `ttl`.
    pub kind: &'static str,
}
