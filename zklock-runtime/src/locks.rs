use std::{
    fmt,
    future::Future,
    sync::{
        Arc, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::sync::{Notify, futures::Notified};

use crate::{
    backend::{Backend, QueueEntry},
    builder::LocksBuilder,
    clock::Clock,
    context::{self, Frame},
    engine::Engine,
    error::Error,
    hold::Hold,
    kind::Kind,
    lock::Lock,
    observe::{HeldLock, Snapshot, WaitingLock},
    path::LockPath,
    paths::Paths,
    reaper::Reaper,
    waits::Waits,
};

/// A connection to the place where the locks live, and all that this process holds there.
///
/// Cheap to clone; all clones share one session, one reaper and threads of their own (one, and one more that speaks with
/// the servers of ZooKeeper), so that neither a blocked nor a finished runtime of yours costs a lock. When the last clone
/// and the last guard are dropped, the session is closed in the background, once the transactions under its locks have ended;
/// [`close`](Self::close) waits for it.
///
/// It survives the end of its session: it opens a new one by itself, and whoever waits queues anew. Locks that were held are
/// lost. The builder's `session_timeout` says how long an outage they survive.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
/// # use zklock_runtime as zklock;
/// use std::time::Duration;
/// use zklock::Locks;
///
/// let locks = Locks::memory(); // or Locks::connect("zk://10.0.0.1,10.0.0.2/shop").await?
/// if let Some(guard) = locks.mutex("/jobs/nightly").timeout(Duration::from_hours(1)).try_acquire().await? {
///     guard.run(async { /* nobody else runs it now */ }).await?;
///     guard.release().await?;
/// }
/// locks.close().await;
/// # Ok::<_, zklock::Error>(()) }).unwrap();
/// ```
#[derive(Clone)]
pub struct Locks(Arc<Inner>);

pub(crate) struct Inner {
    id: u64,
    backend: Arc<dyn Backend>,
    reaper: Arc<Reaper>,
    waits: Arc<Waits>,
    engine: Arc<Engine>,
    defaults: Defaults,
    closed: AtomicBool,
    closing: Notify,
    #[cfg(feature = "sqlx")]
    databases: crate::transaction::Databases,
}

/// What an annotation or a builder leaves open.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Defaults {
    pub(crate) timeout: Option<Duration>,
    pub(crate) wait: Option<Duration>,
}

/// The `Locks` of the process.
static INSTALLED: RwLock<Option<Locks>> = RwLock::new(None);

impl Locks {
    /// Locks of this process alone, for tests, a laptop or a single instance: the same semantics with no server.
    ///
    /// Every call makes a world of its own.
    ///
    /// # Panics
    ///
    /// If the system cannot start a thread.
    pub fn memory() -> Self {
        #[expect(clippy::expect_used, reason = "as std::thread::spawn does, and documented")]
        Self::builder("memory:").memory().expect("the system can start a thread")
    }

    /// Connects with the defaults of [`builder`](Self::builder).
    pub async fn connect(url: &str) -> Result<Self, Error> {
        Self::builder(url).connect().await
    }

    /// How to connect to `url`: `postgres://user@host/database` with the feature `postgres`,
    /// `mysql://user@host/database` with the feature `mysql`, `sqlite:file.db` with the feature `sqlite`,
    /// `redis://user:password@host:port/database` or `rediss://..` with the feature `redis`,
    /// `zk://host:port,host:port/chroot` (port 2181 where none is given) with the feature `zookeeper`, or `memory:`. The
    /// chroot stands once, after all servers, and is taken as it is written: no options, no percent escapes.
    pub fn builder(url: &str) -> LocksBuilder {
        LocksBuilder::new(url)
    }

    /// Locks in the database that the service has: await it, after setting what is to be other than the default. Transactions
    /// use the pool too, as after [`pool`](LocksBuilder::pool).
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # async fn connect(pool: sqlx::PgPool) -> Result<(), zklock::Error> {
    /// let locks = zklock::Locks::database(pool).await?;
    /// locks.install();
    /// # Ok(()) }
    /// ```
    ///
    /// Locks take no connection of the pool. They have one of their own, made with its options: heartbeats, and those who wait,
    /// never wait for the service. `DB` is `sqlx::Postgres`, `sqlx::MySql` or `sqlx::Sqlite`, each with the feature of its name. The
    /// locks of a SQLite database are in a file beside it, which the processes of one machine share.
    #[cfg(feature = "sqlx")]
    pub fn database<DB: crate::LockDatabase>(pool: sqlx::Pool<DB>) -> LocksBuilder {
        LocksBuilder::of_database(pool)
    }

    pub(crate) fn assemble(
        backend: Arc<dyn Backend>,
        engine: Arc<Engine>,
        defaults: Defaults,
        grace: Duration,
        #[cfg(feature = "sqlx")] databases: crate::transaction::Databases,
    ) -> Self {
        static IDS: AtomicU64 = AtomicU64::new(1);
        let reaper = Reaper::start(&engine, grace);
        backend.overseen_by(reaper.clone());
        Self(Arc::new(Inner {
            id: IDS.fetch_add(1, Ordering::Relaxed),
            reaper,
            waits: Waits::new(backend.clone()),
            backend,
            engine,
            defaults,
            closed: AtomicBool::new(false),
            closing: Notify::new(),
            #[cfg(feature = "sqlx")]
            databases,
        }))
    }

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
        let other =
            installed.as_ref().is_some_and(|other| !Arc::ptr_eq(&other.0, &self.0) && !other.is_closed());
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

    /// Stores the number of permits of `path`, which then counts for all processes, whatever they declare. `None` removes it.
    ///
    /// A higher number lets waiters in. A lower one ends no holder: the next waiter gets in when fewer than that hold.
    ///
    /// Errors: those of [`inspect`](Self::inspect), and [`Error::Config`] for a number that is not 1 to 10,000. After
    /// [`Error::Unavailable`] or a dropped call the number may have been stored; it is safe to call again.
    pub async fn set_permits(
        &self,
        path: impl TryInto<LockPath, Error: Into<Error>>,
        permits: impl Into<Option<u32>>,
    ) -> Result<(), Error> {
        let (path, permits) = (path.try_into().map_err(Into::into)?, permits.into());
        if self.is_closed() {
            return Err(Error::Closed);
        }
        permits.map_or(Ok(()), |permits| Kind::Permit(permits).check(&path))?;
        self.0.backend.set_permits(&path, permits).await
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

    /// What this process holds and waits for, at this moment.
    pub fn snapshot(&self) -> Snapshot {
        let held = self.0.reaper.holds().iter().map(|hold| HeldLock::of(hold)).collect();
        let waiting = self.0.waits.waiting().into_iter().map(|waiting| WaitingLock {
            path: waiting.path,
            function: waiting.function,
            waited: self.clock().elapsed(waiting.since),
        });
        Snapshot { held, waiting: waiting.collect(), deletes: self.0.backend.deletes() }
    }

    /// The queue of `path` as the server sees it: the holders first, then who waits, from all processes; the first 1000.
    ///
    /// On ZooKeeper those who wait for an unfair lock stand in no queue: of it only the holder is shown, and
    /// [`snapshot`](Self::snapshot) tells who waits in this process. In a database those of one process share one entry.
    ///
    /// Within a process a lock is handed over before the node of the last holder is gone, which is shown until then:
    /// `snapshot().deletes.pending` counts such nodes.
    ///
    /// Errors: [`Error::InvalidPath`], [`Error::Unavailable`], [`Error::Refused`], [`Error::Backend`], [`Error::Closed`].
    /// Cancel-safe.
    pub async fn inspect(
        &self,
        path: impl TryInto<LockPath, Error: Into<Error>>,
    ) -> Result<Vec<QueueEntry>, Error> {
        let path = path.try_into().map_err(Into::into)?;
        self.0.backend.inspect(&path).await
    }

    /// Ends all of it: bodies are stopped and rolled back, locks released, waiting calls get [`Error::Closed`], the
    /// session is closed, so that other processes take over at once instead of after the session timeout.
    ///
    /// Call it last before your process exits: take no more requests, let the calls that run end (`wait` and `timeout` bound
    /// them), then close, which stops what is left.
    ///
    /// A body that does not yield is given the grace time. Not undone by dropping the future; a second call returns
    /// when everything is let go.
    pub async fn close(&self) {
        let inner = &self.0;
        inner.closed.store(true, Ordering::Release);
        inner.closing.notify_waiters();
        inner.reaper.close();
        inner.reaper.empty().await;
        let backend = inner.backend.clone();
        inner.engine.stop_after(async move { backend.close().await });
        inner.engine.ended().await;
    }

    /// Whether [`close`](Self::close) was called.
    pub fn is_closed(&self) -> bool {
        self.0.closed.load(Ordering::Acquire)
    }

    /// The `Locks` that an annotation uses which names none.
    pub(crate) fn default_of_call() -> Result<Self, Error> {
        if let Some(locks) = context::scoped_locks() {
            return Ok(locks);
        }
        INSTALLED.read().unwrap_or_else(PoisonError::into_inner).clone().ok_or(Error::NotInstalled {
            what: "no `Locks` is installed: call `locks.install()` once at start, name one with \
                   `#[zk_lock(locks = ..)]`, or run inside `locks.scope(..)`",
        })
    }

    pub(crate) fn id(&self) -> u64 {
        self.0.id
    }

    pub(crate) fn defaults(&self) -> Defaults {
        self.0.defaults
    }

    pub(crate) fn grace(&self) -> Duration {
        self.0.reaper.grace()
    }

    pub(crate) fn reaper(&self) -> &Arc<Reaper> {
        &self.0.reaper
    }

    pub(crate) fn waits(&self) -> &Arc<Waits> {
        &self.0.waits
    }

    /// Resolves when `close` is called from now on.
    pub(crate) fn closing(&self) -> Notified<'_> {
        self.0.closing.notified()
    }

    pub(crate) fn backend(&self) -> &dyn Backend {
        &*self.0.backend
    }

    pub(crate) fn clock(&self) -> &Clock {
        self.0.engine.clock()
    }

    pub(crate) fn engine(&self) -> &Arc<Engine> {
        &self.0.engine
    }

    #[cfg(feature = "sqlx")]
    pub(crate) fn databases(&self) -> &crate::transaction::Databases {
        &self.0.databases
    }

    /// Waits until the contender of a hold that ended is gone, as far as the server answers: the reaper has seen to it
    /// by twice the grace time, and a server that is away must not keep the caller from its answer.
    pub(crate) async fn let_go_of(&self, hold: &Hold) {
        tokio::select! {
            () = hold.given_back() => {}
            () = self.0.engine.sleep_until(self.clock().now() + self.grace().saturating_mul(2)) => {}
        }
    }
}

/// Without a `close` the session is ended in the background.
impl Drop for Inner {
    fn drop(&mut self) {
        let (reaper, backend) = (self.reaper.clone(), self.backend.clone());
        self.engine.stop_after(async move {
            // A transaction whose caller went away ends in the background, and knows no `Locks`.
            reaper.close();
            reaper.empty().await;
            backend.close().await;
        });
    }
}

impl fmt::Debug for Locks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Locks")
            .field("backend", &self.0.backend)
            .field("is_closed", &self.is_closed())
            .finish_non_exhaustive()
    }
}
