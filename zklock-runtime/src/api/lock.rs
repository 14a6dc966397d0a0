use std::{fmt, time::Duration};

use crate::{
    call::acquire::{self, Asked},
    error::Error,
    handle::{guard::Guard, locks::Locks},
    kind::Kind,
    options::LockOptions,
    path::{LockPath, list::Paths},
};

/// How a lock is to be taken: made by [`Locks::mutex`], [`Locks::read`], [`Locks::write`], [`Locks::semaphore`], or by
/// [`Locks::all`] for several paths; taken by
/// [`acquire`](Self::acquire).
#[must_use = "nothing is locked until `acquire` is awaited"]
#[derive(Clone)]
pub struct Lock {
    locks: Locks,
    paths: Result<Paths, Error>,
    options: LockOptions,
    wait_is_default: bool,
}

impl Locks {
    /// A lock on `path` that one holder at a time can have, for 5 s at most if [`timeout`](Lock::timeout) does not say
    /// otherwise.
    ///
    /// A path that cannot name a lock is reported by `acquire`, as [`Error::InvalidPath`]. One that is made of values is best
    /// made by [`LockPath::from_segments`], which keeps each in its segment:
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
    /// # use zklock_runtime as zklock;
    /// # let (locks, id) = (zklock::Locks::memory(), 42);
    /// use zklock::LockPath;
    ///
    /// let lock = locks.mutex(LockPath::from_segments(["orders", &id.to_string()])?);
    /// assert_eq!(lock.acquire().await?.path().as_str(), "/orders/42");
    /// # Ok::<_, zklock::Error>(()) }).unwrap();
    /// ```
    pub fn mutex(&self, path: impl TryInto<LockPath, Error: Into<Error>>) -> Lock {
        Lock::new(self.clone(), path.try_into().map(Paths::from).map_err(Into::into))
    }

    /// A lock on `path` that any number of readers hold together, while no writer does.
    ///
    /// Readers and writers stand in one line: a reader that comes after a waiting writer waits for it, so writers are not starved.
    /// Asking for the write lock inside of the read lock is [`Error::WrongKind`].
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
    /// # use zklock_runtime as zklock;
    /// # let locks = zklock::Locks::memory();
    /// let writer = locks.write("/prices").acquire().await?;
    /// assert!(locks.read("/prices").try_acquire().await?.is_none());
    /// let reader = writer.downgrade().await?;
    /// assert!(locks.read("/prices").try_acquire().await?.is_some());
    /// # Ok::<_, zklock::Error>(()) }).unwrap();
    /// ```
    pub fn read(&self, path: impl TryInto<LockPath, Error: Into<Error>>) -> Lock {
        self.mutex(path).of_kind(Kind::Read)
    }

    /// A lock on `path` that keeps out [readers](Self::read) and other writers. Its holder may go on as a reader:
    /// [`Guard::downgrade`](crate::Guard::downgrade).
    pub fn write(&self, path: impl TryInto<LockPath, Error: Into<Error>>) -> Lock {
        self.mutex(path).of_kind(Kind::Write)
    }

    /// One of the `permits` (1 to 10,000) of `path`: so many hold it at a time, first come, first served.
    ///
    /// A call that finds others in the line with another number gets [`Error::WrongKind`]. To change the number while services
    /// run, use [`set_permits`](Self::set_permits).
    pub fn semaphore(&self, path: impl TryInto<LockPath, Error: Into<Error>>, permits: u32) -> Lock {
        self.mutex(path).of_kind(Kind::Permit(permits))
    }

    /// One lock on several paths: whoever has it has all of them, and nobody ever has some while waiting for a holder of others
    /// that waits for these.
    ///
    /// All calls in all processes take their paths in one order, that of the paths as text; one that is there twice counts once.
    /// What was taken is given back when the rest cannot be had within [`wait`](Lock::wait), which is for all of them together.
    /// [`timeout`](Lock::timeout) counts from the last grant. Until then the first ones are held, and keep others waiting.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
    /// # use zklock_runtime as zklock;
    /// # let locks = zklock::Locks::memory();
    /// let guard = locks.all(["/accounts/7", "/accounts/3"]).acquire().await?;
    /// guard.run(async { /* nobody else is at either account */ }).await?;
    /// guard.release().await?;
    /// # Ok::<_, zklock::Error>(()) }).unwrap();
    /// ```
    ///
    /// A path and one below it are two locks, as for [`mutex`](Self::mutex). An empty list, or more than 1000 paths, are
    /// reported by `acquire`, as [`Error::Config`].
    pub fn all<P>(&self, paths: impl IntoIterator<Item = P>) -> Lock
    where
        P: TryInto<LockPath, Error: Into<Error>>,
    {
        Lock::new(self.clone(), Paths::new(paths.into_iter().map(|path| path.try_into().map_err(Into::into))))
    }
}

impl Lock {
    fn new(locks: Locks, paths: Result<Paths, Error>) -> Self {
        let defaults = locks.defaults();
        let options = LockOptions {
            kind: Kind::Fair,
            timeout: defaults.timeout,
            wait: defaults.wait,
            function: "mutex",
        };
        Self { locks, paths, options, wait_is_default: true }
    }

    #[cfg(feature = "sqlx")]
    pub(crate) fn path(&self) -> Result<LockPath, Error> {
        self.paths.as_ref().map(|paths| paths.first().clone()).map_err(Clone::clone)
    }

    /// First come, first served among all processes (the default), else whoever is quickest.
    ///
    /// An unfair lock goes from task to task of one process, first come, first served, before others get their chance: for
    /// 20 ms or 1024 holds, and one hold is never cut short for that. It is the quicker kind where many tasks of few processes
    /// want the same path.
    ///
    /// In a database and in Redis both kinds may meet on one path. On ZooKeeper and in memory all users of a path must agree: the other kind
    /// gets [`Error::WrongKind`]. To change it, stop them all first, or choose another path. On ZooKeeper a path that was fair may
    /// be refused as unfair, or wait, until the server has swept its empty directory away: up to a minute.
    ///
    /// Nor can anything be locked there below an unfair lock: one on `/orders` and any on `/orders/42` refuse each other in the
    /// same way.
    pub fn fair(mut self, fair: bool) -> Self {
        match self.options.kind {
            Kind::Fair | Kind::Unfair => self.options.kind = Kind::mutex(fair),
            _ if fair => {}
            kind => self.refuse(format!("{kind} is always fair; leave out `fair(false)`")),
        }
        self
    }

    /// Keeps the lock in a node that outlives the session and the process by `ttl`, which is 1 s to 30 days. It is renewed while
    /// the guard lives. On ZooKeeper only, for a fair mutex; `acquire` refuses all else with [`Error::Config`].
    pub fn ttl(mut self, ttl: Duration) -> Self {
        match self.options.kind {
            Kind::Fair | Kind::Ttl(_) => self.options.kind = Kind::ttl(ttl),
            kind => self.refuse(format!("{kind} cannot have a `ttl`; only a fair mutex can")),
        }
        self
    }

    fn of_kind(mut self, kind: Kind) -> Self {
        self.options.kind = kind;
        self.function(kind.name())
    }

    fn refuse(&mut self, reason: String) {
        self.paths = Err(Error::Config { reason });
    }

    /// How long the lock may be held, `None` for no limit; zero is refused. Default: that of the `Locks` (5 s). After that,
    /// and the grace time, it is taken back even while the guard lives.
    pub fn timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.options.timeout = timeout.into();
        self
    }

    /// How long it may take to get the lock, `None` for no limit. Default: that of the `Locks` (30 s).
    ///
    /// Inside of another lock, in [`Guard::run`] or an annotated function, a wait that would outlast that lock ends when a
    /// quarter of the other's time is left, or earlier: so the caller can still roll back and release it.
    pub fn wait(mut self, wait: impl Into<Option<Duration>>) -> Self {
        self.options.wait = wait.into();
        self.wait_is_default = false;
        self
    }

    /// What operators are shown as the holder's function. Default: `mutex`, `read`, `write` or `permit`.
    pub fn function(mut self, function: &'static str) -> Self {
        self.options.function = function;
        self
    }

    /// Waits for the lock; with a `wait` of zero it tries once.
    ///
    /// It is held until the guard is dropped or released, and no longer than [`timeout`](Self::timeout): 5 s by default.
    ///
    /// A task that holds the path through a guard of its own and asks for it once more waits for itself. Only inside
    /// [`Guard::run`] and annotated functions is the lock entered again.
    ///
    /// Cancel-safe: a dropped call leaves the queue, and gives back what is granted to it at that moment.
    ///
    /// Errors: [`Error::Busy`] when `wait` is over, [`Error::Unavailable`] when no server answered within it,
    /// [`Error::WrongKind`], [`Error::Deadlock`], [`Error::InvalidPath`], [`Error::Refused`], [`Error::Closed`],
    /// [`Error::Backend`], [`Error::Config`] for a `timeout` of zero; inside of the same lock also [`Error::Overrun`] and
    /// [`Error::Lost`], when that is over.
    pub async fn acquire(self) -> Result<Guard, Error> {
        let waits = match acquire::ask_all(self.locks, self.paths?, self.options, self.wait_is_default) {
            Asked::Answered(answer) => return answer,
            Asked::Waits(waits) => waits,
        };
        waits.await
    }

    /// Takes the lock if it is free, else gives `None`, without queueing for it.
    ///
    /// It waits for the answer of the server only, for a second at most; without one it is [`Error::Unavailable`].
    ///
    /// Cancel-safe and errors as [`acquire`](Self::acquire).
    pub async fn try_acquire(self) -> Result<Option<Guard>, Error> {
        match self.wait(Duration::ZERO).acquire().await {
            Ok(guard) => Ok(Some(guard)),
            Err(Error::Busy { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock")
            .field("paths", &self.paths)
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}
