use std::{fmt, sync::Arc, time::Duration};

use tracing::Span;

use crate::{
    error::{Error, LostReason},
    handle::locks::Locks,
    hold::Hold,
    observe,
    path::LockPath,
    token::FencingToken,
};

/// A lock that is held.
///
/// Dropping it gives the lock back in the background; [`release`](Self::release) waits until it is given back.
///
/// The lock can be lost while the guard is alive: the server does not answer, somebody deletes the node, or the hold limit
/// passes ([`Lock::timeout`](crate::Lock::timeout), 5 s where none is given). Run what must not outlive the lock through
/// [`run`](Self::run), or look at [`check`](Self::check) before each step.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
/// # use zklock_runtime as zklock;
/// use std::time::Duration;
/// use zklock::Locks;
///
/// let locks = Locks::memory();
/// let guard = locks.mutex("/reports/daily").timeout(Duration::from_mins(1)).acquire().await?;
/// let rows = guard.run(async { 41 + 1 }).await?;
/// assert_eq!(rows, 42);
/// guard.release().await?;
/// # Ok::<_, zklock::Error>(()) }).unwrap();
/// ```
#[must_use = "the lock is given back as soon as the guard is dropped"]
pub struct Guard {
    hold: Arc<Hold>,
    locks: Locks,
    /// In a box, and only where somebody listens: a guard is a part of the future of every call.
    span: Option<Box<Span>>,
}

/// That of a call that nobody listens to.
static NO_SPAN: Span = Span::none();

impl Guard {
    pub(crate) fn new(hold: Arc<Hold>, locks: Locks, span: Span) -> Self {
        Self { hold, locks, span: (!span.is_disabled()).then(|| Box::new(span)) }
    }

    /// The path that is locked: the first one in the order of [`tokens`](Self::tokens), where there are several.
    pub fn path(&self) -> &LockPath {
        self.hold().path()
    }

    /// The token of this grant, higher than that of every earlier grant of the [`path`](Self::path). Carry it to what the lock
    /// protects. Among readers or permits that hold together, tokens are in no order.
    pub fn fencing_token(&self) -> FencingToken {
        self.hold().token()
    }

    /// Each path that is locked, with the token of its grant: one, or those of [`Locks::all`] in the order in which they were
    /// taken.
    pub fn tokens(&self) -> impl Iterator<Item = (&LockPath, FencingToken)> {
        self.hold().parts().iter().map(|part| (part.path(), part.token()))
    }

    /// Whether the lock is still held, as far as this process can tell: two guards that exclude each other never both say so.
    pub fn is_held(&self) -> bool {
        self.hold().status().is_ok()
    }

    /// [`is_held`](Self::is_held) as a `Result`, for `?` between two steps.
    ///
    /// Errors: [`Error::Overrun`] past the hold limit, [`Error::Lost`] with the reason else.
    pub fn check(&self) -> Result<(), Error> {
        self.hold().check().map_err(|reason| self.hold().error(reason))
    }

    /// How long it may still be held; `None` without a limit.
    pub fn remaining(&self) -> Option<Duration> {
        self.hold().remaining()
    }

    /// Sets the hold limit to `after` from now, be it later or earlier than it was.
    ///
    /// Errors: [`Error::Overrun`] or [`Error::Lost`] when the lock is held no more; [`Error::Config`] inside a
    /// transaction, whose own limits are set in the database already, and for a limit later than the outer one where the
    /// lock was entered again: a call inside its own lock never outlasts the `timeout` of the outer one.
    pub fn extend(&self, after: Duration) -> Result<(), Error> {
        self.hold().extend(after)
    }

    /// Resolves when the lock is held no more, with the reason. Cancel-safe.
    pub async fn lost(&self) -> LostReason {
        self.hold().ended().await
    }

    /// Goes on as a reader after [`Locks::write`]: other readers come in, and no writer gets in between. The hold limit and the
    /// token stay as they are.
    ///
    /// Errors, after each of which the lock is given back: [`Error::Overrun`], [`Error::Lost`], [`Error::Unavailable`];
    /// [`Error::Config`] if it is no write lock, or a call or transaction around this one still needs it as one. Cancel-safe: a
    /// dropped call gives the lock back.
    pub async fn downgrade(self) -> Result<Self, Error> {
        self.hold().parts().iter().for_each(|part| self.locks().waits().not_held(part));
        self.hold().downgrade().await?;
        Ok(self)
    }

    /// Gives the lock back and waits until it is: afterwards the next in line can have it. Inside of a transaction that a call
    /// under this lock has joined, the lock is kept until that ends, and this does not wait.
    ///
    /// Without a connection it resolves when the server must have ended the session, at the latest.
    ///
    /// Errors: [`Error::Overrun`] or [`Error::Lost`] when the lock was not held any more; it is given back all
    /// the same. Cancel-safe: once called, it is given back whether awaited or not.
    pub async fn release(self) -> Result<(), Error> {
        let verdict = self.check();
        if verdict.is_ok() {
            observe::outcome(self.span(), "released");
        }
        let hold = self.hold().clone();
        drop(self);
        hold.released().await;
        verdict
    }

    pub(crate) fn hold(&self) -> &Arc<Hold> {
        &self.hold
    }

    pub(crate) fn locks(&self) -> &Locks {
        &self.locks
    }

    pub(crate) fn span(&self) -> &Span {
        self.span.as_deref().unwrap_or(&NO_SPAN)
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        observe::tell(|| observe::released(self.span(), self.hold()));
        // First: the next holder may be noted under the same path as soon as the lock is free.
        self.hold().parts().iter().for_each(|part| self.locks().waits().not_held(part));
        self.hold().release();
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard")
            .field("path", &self.path())
            .field("token", &self.fencing_token())
            .field("is_held", &self.is_held())
            .finish_non_exhaustive()
    }
}
