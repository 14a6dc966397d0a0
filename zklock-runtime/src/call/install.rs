//! Which `Locks` an annotation uses that names none: that of the scope around it, else the installed one.

use std::{
    future::Future,
    sync::{PoisonError, RwLock},
};

use crate::{
    call::chain::{self, Frame},
    error::Error,
    handle::locks::Locks,
};

/// The `Locks` of the process.
static INSTALLED: RwLock<Option<Locks>> = RwLock::new(None);

impl Locks {
    /// Makes this the `Locks` of the process: what `#[zk_lock]` uses where it names no `locks = ..` and no
    /// [`scope`](Self::scope) is around.
    ///
    /// The process keeps it: [`close`](Self::close) it before you exit, else locks that are held then stay taken until the
    /// session times out.
    ///
    /// # Panics
    ///
    /// If another one is installed already and not closed.
    pub fn install(&self) {
        let mut installed = INSTALLED.write().unwrap_or_else(PoisonError::into_inner);
        let other = installed.as_ref().is_some_and(|other| other.id() != self.id() && !other.is_closed());
        assert!(!other, "another `Locks` is installed already: close it first, or use `Locks::scope`");
        *installed = Some(self.clone());
    }

    /// Runs `future` with this as its default `Locks`, whatever is installed: so tests run side by side.
    ///
    /// Tasks that `future` spawns do not inherit it, not even for what has begun inside. Cancel-safe: dropping it drops `future`.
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

    /// The `Locks` that an annotation uses which names none.
    pub(crate) fn default_of_call() -> Result<Self, Error> {
        if let Some(locks) = chain::scoped_locks() {
            return Ok(locks);
        }
        INSTALLED.read().unwrap_or_else(PoisonError::into_inner).clone().ok_or(Error::NotInstalled {
            what: "no `Locks` is installed: call `locks.install()` once at start, name one with \
                   `#[zk_lock(locks = ..)]`, or run inside `locks.scope(..)`",
        })
    }
}
