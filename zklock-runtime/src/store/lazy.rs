//! Stands in for a store that is still connecting, so that a service can start before its server.
//!
//! A background task connects until it succeeds. Until then, requests wait as they do during an
//! outage. Afterwards [`Lazy::store`] returns the real store, and calls no longer pass through this
//! type.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::sync::{Mutex, Notify, watch};

use super::{
    Deletes, QueueEntry, Request, Store,
    job::{JobReply, JobRequest},
    last_cause::LastCause,
    logged_failures::LoggedFailures,
};
use crate::{
    background::{clock::Tick, thread::Background, timers::Timers},
    backoff::Backoff,
    boxed::BoxFuture,
    error::{Cause, Error},
    hold::Hold,
    kind::Kind,
    observe::{Health, log},
    path::LockPath,
    sync::race,
};

/// How long a call with a `wait` of zero waits for the connection.
const SINGLE_ATTEMPT: Duration = Duration::from_secs(1);
/// How long a request without a deadline of its own, such as `inspect`, waits for the connection.
const ADMIN_WAIT: Duration = Duration::from_secs(10);
/// How long `close` waits for a connection attempt that has a file open.
const CLOSE_WAIT: Duration = Duration::from_secs(2);

/// A store whose first connection is made in the background.
#[derive(Clone)]
pub(crate) struct Lazy(Arc<Shared>);

struct Shared {
    store: OnceLock<Arc<dyn Store>>,
    /// The state of the connection attempts. Receivers are also notified when `store` is set.
    /// Each waiting call has one receiver.
    progress: watch::Sender<Progress>,
    /// Tells the connecting task that a call has started to wait.
    called: Notify,
    /// The connecting task holds this mutex during each attempt, and while it closes a store that has
    /// connected after `close`. It guards no data: `close` locks it only to wait for that work.
    attempt: Mutex<()>,
    timers: Arc<Timers>,
    settings: LazySettings,
    /// The time from which a missing connection counts as an outage.
    outage_from: Tick,
}

#[derive(Default)]
struct Progress {
    last_error: Option<Error>,
    /// Whether the store is reachable, and the next call will create or fill its tables.
    awaits_call: bool,
    is_closed: bool,
}

/// What the builder knows about the store before it has connected.
pub(crate) struct LazySettings {
    /// The address for error messages. It contains no password.
    pub(crate) address: String,
    pub(crate) supports_ttl: bool,
    /// Whether an attempt opens a file, which would stay open for a moment if the attempt were dropped.
    pub(crate) opens_file: bool,
    pub(crate) session_timeout: Duration,
    pub(crate) outage_wait: Option<Duration>,
    /// What delays the attempt that is in progress.
    pub(crate) last_cause: LastCause,
}

impl Lazy {
    /// Starts to call `connect` on the background thread until it returns a store. Its argument
    /// is `true` if no call is waiting.
    ///
    /// Every error is retried. Even an unknown database or role is temporary if the service starts
    /// while its database is being provisioned.
    pub(crate) fn start(
        background: &Background,
        settings: LazySettings,
        mut connect: impl FnMut(bool) -> BoxFuture<'static, Result<Arc<dyn Store>, Error>> + Send + 'static,
    ) -> Self {
        let shared = Arc::new(Shared {
            store: OnceLock::new(),
            progress: watch::Sender::default(),
            called: Notify::new(),
            attempt: Mutex::default(),
            timers: background.timers().clone(),
            outage_from: Tick::now() + settings.session_timeout,
            settings,
        });

        let lazy = Self(shared.clone());
        background.serve(async move {
            let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
            let mut logged = LoggedFailures::default();
            let (store, _attempt) = loop {
                let attempt = shared.attempt.lock().await;
                if shared.progress.borrow().is_closed {
                    return;
                }

                match connect(shared.progress.receiver_count() == 0).await {
                    Ok(store) => break (store, attempt),
                    Err(error) => shared.record_failure(error, &mut logged),
                }
                drop(attempt);

                let awaits_call = shared.progress.borrow().awaits_call;
                tokio::select! {
                    () = tokio::time::sleep(backoff.next_pause()) => {}
                    () = shared.called.notified(), if awaits_call => {}
                }
            };

            // The call to `close` runs on this thread too. The store therefore cannot be closed
            // between this check and the line that sets `shared.store`.
            if shared.progress.borrow().is_closed {
                return store.close().await;
            }

            shared.store.get_or_init(|| store);
            shared.progress.send_modify(|progress| progress.last_error = None);
            log!(info: "connected to the lock store");
        });

        lazy
    }

    /// Returns the real store once it has connected, and this stand-in until then.
    pub(crate) fn store(&self) -> &dyn Store {
        self.0.store.get().map_or(self, |store| &**store)
    }

    /// Waits for the connection until `deadline`, and then passes a request on to the real store.
    fn forward<T: 'static>(
        &self,
        deadline: Tick,
        request: impl FnOnce(&dyn Store) -> BoxFuture<'static, Result<T, Error>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Error>> {
        let shared = self.0.clone();
        Box::pin(async move {
            let reply = request(shared.connected(deadline).await?);
            reply.await
        })
    }

    fn deadline(&self, wait_until: Tick) -> Tick {
        let now = Tick::now();
        let outage =
            self.0.settings.outage_wait.map_or(Tick::NEVER, |wait| (now + wait).max(self.0.outage_from));
        outage.min(if wait_until <= now { now + SINGLE_ATTEMPT } else { wait_until })
    }
}

impl Shared {
    /// Stores the error for waiting calls, and logs it if its cause is new.
    fn record_failure(&self, error: Error, logged: &mut LoggedFailures) {
        self.settings.last_cause.set(None);
        if awaits_call(&error) {
            return self
                .progress
                .send_modify(|progress| (progress.last_error, progress.awaits_call) = (None, true));
        }
        if logged.insert(&error) {
            log!(warn: %error, "cannot connect to the lock store yet; zklock keeps retrying in the \
                background");
        }
        self.progress
            .send_modify(|progress| (progress.last_error, progress.awaits_call) = (Some(error), false));
    }

    async fn connected(&self, deadline: Tick) -> Result<&dyn Store, Error> {
        let started = Tick::now();
        let mut changes = self.progress.subscribe();
        self.called.notify_one();
        let is_settled = |progress: &Progress| progress.is_closed || self.store.get().is_some();
        drop(race(changes.wait_for(is_settled), self.timers.sleep_until(deadline)).await);

        let progress = changes.borrow();
        let waited = started.elapsed();
        let delayed = |cause| Error::unavailable(self.settings.address.clone(), waited, cause);
        let error = self.settings.last_cause.get().map(delayed).or_else(|| progress.last_error.clone());

        match (self.store.get(), error) {
            _ if progress.is_closed => Err(Error::closed()),
            (Some(store), _) => Ok(&**store),
            (None, Some(Error::Unavailable { servers, source, .. })) => {
                Err(Error::unavailable(servers, waited, source))
            }
            (None, error) => {
                Err(Error::unavailable(self.settings.address.clone(), waited, error.map(Cause::new)))
            }
        }
    }
}

/// Returns whether an attempt to connect has failed only because it left the lock tables to the next
/// call. Such a store counts as ready, or a readiness probe would keep that call away forever.
pub(crate) fn awaits_call(error: &Error) -> bool {
    matches!(error, Error::Unavailable { source: Some(cause), .. } if cause.is_empty_tables())
}

impl Store for Lazy {
    fn supports(&self, kind: Kind) -> bool {
        self.0.settings.supports_ttl || !matches!(kind, Kind::Ttl(_))
    }

    fn job(&self, request: JobRequest) -> BoxFuture<'static, Result<JobReply, Error>> {
        self.forward(self.deadline(request.wait_until), |store| store.job(request))
    }

    fn set_permits(&self, path: &LockPath, permits: Option<u32>) -> BoxFuture<'static, Result<(), Error>> {
        let path = path.clone();
        self.forward(Tick::now() + ADMIN_WAIT, move |store| store.set_permits(&path, permits))
    }

    fn acquire(&self, request: Request) -> BoxFuture<'static, Result<Arc<Hold>, Error>> {
        self.forward(self.deadline(request.wait_until), |store| store.acquire(request))
    }

    fn resume(&self, request: Request, id: uuid::Uuid) -> BoxFuture<'static, Result<Arc<Hold>, Error>> {
        self.forward(self.deadline(request.wait_until), move |store| store.resume(request, id))
    }

    fn inspect(&self, path: &LockPath) -> BoxFuture<'static, Result<Vec<QueueEntry>, Error>> {
        let path = path.clone();
        self.forward(Tick::now() + ADMIN_WAIT, move |store| store.inspect(&path))
    }

    fn ensemble(&self, wait_until: Tick) -> BoxFuture<'static, Result<crate::token::Ensemble, Error>> {
        self.forward(wait_until, move |store| store.ensemble(wait_until))
    }

    /// The real store is connected by now, because callers await `ensemble` before they call this.
    fn chroot(&self) -> Option<&str> {
        self.0.store.get()?.chroot()
    }

    fn deletes(&self) -> Deletes {
        self.0.store.get().map_or_default(|store| store.deletes())
    }

    fn health(&self) -> Health {
        let waiting =
            || if self.0.progress.borrow().awaits_call { Health::Ready } else { Health::Connecting };
        self.0.store.get().map_or_else(waiting, |store| store.health())
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        self.0.progress.send_modify(|progress| progress.is_closed = true);
        match self.0.store.get() {
            Some(store) => store.close(),
            None if self.0.settings.opens_file => {
                let shared = self.0.clone();
                Box::pin(async move { drop(tokio::time::timeout(CLOSE_WAIT, shared.attempt.lock()).await) })
            }
            None => Box::pin(async {}),
        }
    }
}

impl_debug!(Lazy, |lazy| address: lazy.0.settings.address, store: lazy.0.store);
