//! Chooses the `Locks` for an annotated function that does not name one: the innermost
//! `Locks::scope`, or else the installed `Locks`.

use std::sync::{PoisonError, RwLock};

use crate::{
    call::chain::{self, Frame},
    error::{Error, ErrorFacts},
    handle::locks::Locks,
};

/// The default that `Locks::install` sets. It is process-wide, because an annotated function without
/// `locks = ..` has no argument through which to find its `Locks`.
static INSTALLED: RwLock<Option<Locks>> = RwLock::new(None);

impl Locks {
    /// Makes this `Locks` the default for the process. `#[zk_lock]` uses the default unless the
    /// attribute has `locks = ..` or the call runs inside a [`scope`](Self::scope).
    ///
    /// An installed `Locks` is never dropped, so call [`close`](Self::close) before the process
    /// exits. Otherwise, locks that are held at exit stay held until the session times out.
    ///
    /// # Forking
    ///
    /// Fork before any `Locks` or Tokio runtime exists. A later child shares Tokio's pipe for signals with its parent,
    /// and can therefore miss its SIGTERM. If the child needs no signals, you may also fork while no call is running,
    /// and before the first connection to ZooKeeper. The child lacks zklock's threads, so it must open new pools,
    /// connect, and call this method again.
    ///
    /// # Panics
    ///
    /// Panics if a different `Locks` is already installed and has not been closed. A forked child may
    /// replace a `Locks` that its parent has connected to a store.
    ///
    /// # Examples
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// # use zklock_runtime as zklock;
    /// use std::time::Duration;
    ///
    /// let locks = zklock::Locks::connect("memory:").await?;
    /// locks.install();
    ///
    /// // The service runs here, and its `#[zk_lock]` functions use `locks`.
    ///
    /// locks.shutdown(Duration::from_secs(10)).await;
    /// # Ok::<_, zklock::Error>(()) }).unwrap();
    /// ```
    pub fn install(&self) {
        let mut installed = INSTALLED.write().unwrap_or_else(PoisonError::into_inner);
        // A forked child can neither use nor close the session of its parent.
        std::mem::forget(installed.take_if(|other| other.has_lost_store_in_fork()));
        let other = installed.as_ref().is_some_and(|other| other.id() != self.id() && !other.is_closed());
        assert!(
            !other,
            "another `Locks` is already installed; close it first. To use several at a time, as parallel tests \
             do, write `locks = ..` in the attribute, or run the calls inside `Locks::scope`"
        );
        *installed = Some(self.clone());
    }

    /// Runs `future` with this `Locks` as its default, overriding the installed one. This lets
    /// tests with separate locks run in parallel.
    ///
    /// Tasks that `future` spawns do not inherit the scope, even if they continue a future that
    /// started inside it. Dropping the returned future drops `future`.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
    /// # use zklock_runtime as zklock;
    /// # async fn pay(id: u64) -> u64 { id }
    /// let locks = zklock::Locks::memory();
    /// let one = tokio::spawn(locks.scope(pay(42)));
    /// let other = tokio::spawn(locks.scope(pay(42)));
    /// assert_eq!(one.await?, other.await?);
    /// # Ok::<_, tokio::task::JoinError>(()) }).unwrap();
    /// ```
    pub fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        Frame::scope(self.clone()).run(future)
    }

    /// Returns the `Locks` of the innermost scope, or else the installed one. Annotated functions
    /// use it if they have no `locks = ..`.
    pub(crate) fn default_of_call() -> Result<Self, Error> {
        if let Some(locks) = chain::scoped_locks() {
            return Ok(locks);
        }
        INSTALLED.read().unwrap_or_else(PoisonError::into_inner).clone().ok_or(Error::NotInstalled {
            what: "no `Locks` is installed; call `locks.install()` once at startup, name one with \
                   `#[zk_lock(locks = ..)]`, or run inside `locks.scope(..)`",
            outcome: ErrorFacts::PLAIN,
        })
    }
}
