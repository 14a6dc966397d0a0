use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::sync::{Notify, futures::Notified};

use crate::{
    background::{clock::Clock, thread::Background},
    error::Error,
    handle::deadlock::Waits,
    hold::{Hold, reaper::Reaper},
    kind::Kind,
    observe::{HeldLock, Snapshot, WaitingLock},
    path::LockPath,
    store::{QueueEntry, Store},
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
    store: Arc<dyn Store>,
    reaper: Arc<Reaper>,
    waits: Arc<Waits>,
    background: Arc<Background>,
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

impl Locks {
    pub(crate) fn assemble(
        store: Arc<dyn Store>,
        background: Arc<Background>,
        defaults: Defaults,
        grace: Duration,
        #[cfg(feature = "sqlx")] databases: crate::transaction::Databases,
    ) -> Self {
        static IDS: AtomicU64 = AtomicU64::new(1);
        let reaper = Reaper::start(&background, grace);
        store.overseen_by(reaper.clone());
        Self(Arc::new(Inner {
            id: IDS.fetch_add(1, Ordering::Relaxed),
            reaper,
            waits: Waits::new(store.clone()),
            store,
            background,
            defaults,
            closed: AtomicBool::new(false),
            closing: Notify::new(),
            #[cfg(feature = "sqlx")]
            databases,
        }))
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
        self.0.store.set_permits(&path, permits).await
    }

    /// What this process holds and waits for, at this moment.
    pub fn snapshot(&self) -> Snapshot {
        let held = self.0.reaper.holds().iter().map(|hold| HeldLock::of(hold)).collect();
        let waiting = self.0.waits.waiting().into_iter().map(|waiting| WaitingLock {
            path: waiting.path,
            function: waiting.function,
            waited: self.clock().elapsed(waiting.since),
        });
        Snapshot { held, waiting: waiting.collect(), deletes: self.0.store.deletes() }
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
        self.0.store.inspect(&path).await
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
        let store = inner.store.clone();
        inner.background.stop_after(async move { store.close().await });
        inner.background.ended().await;
    }

    /// Whether [`close`](Self::close) was called.
    pub fn is_closed(&self) -> bool {
        self.0.closed.load(Ordering::Acquire)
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

    pub(crate) fn store(&self) -> &dyn Store {
        &*self.0.store
    }

    pub(crate) fn clock(&self) -> &Clock {
        self.0.background.clock()
    }

    pub(crate) fn background(&self) -> &Arc<Background> {
        &self.0.background
    }

    #[cfg(feature = "sqlx")]
    pub(crate) fn databases(&self) -> &crate::transaction::Databases {
        &self.0.databases
    }

    /// Waits until the contender of a hold that ended is gone, as far as the server answers: the reaper has seen to it
    /// by twice the grace time, and a server that is away must not keep the caller from its answer.
    pub(crate) async fn let_go_of(&self, hold: &Hold) {
        tokio::select! {
            () = hold.released() => {}
            () = self.0.background.sleep_until(self.clock().now() + self.grace().saturating_mul(2)) => {}
        }
    }
}

/// Without a `close` the session is ended in the background.
impl Drop for Inner {
    fn drop(&mut self) {
        let (reaper, store) = (self.reaper.clone(), self.store.clone());
        self.background.stop_after(async move {
            // A transaction whose caller went away ends in the background, and knows no `Locks`.
            reaper.close();
            reaper.empty().await;
            store.close().await;
        });
    }
}

impl fmt::Debug for Locks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Locks")
            .field("backend", &self.0.store)
            .field("is_closed", &self.is_closed())
            .finish_non_exhaustive()
    }
}
