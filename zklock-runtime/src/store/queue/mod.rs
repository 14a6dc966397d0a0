//! The lock engine for servers that store a queue per path and a heartbeat per process: the SQL
//! databases and Redis. Each of them implements [`Server`](server::Server).
//!
//! A process uses one connection for its heartbeats and for the requests of all its tasks. Requests
//! that arrive while a batch is in flight go into the next batch.
//!
//! - `state` tracks this process's queue entries, builds batches, applies replies and hands locks
//!   from task to task in memory. It does no I/O, and it keeps the FIFO order (G9).
//! - `shared` puts that state behind a mutex, and `waiters` is the side of it that callers use. A
//!   cancelled waiter removes its entry (G8), and every wait has a deadline (G13).
//! - `driver` is the background task that sends batches and heartbeats, and `reconnect` replaces its
//!   connection. `session` opens the sessions that it uses.
//!   `failure` and `limits` keep a request that fails from blocking the others.
//! - `poll` decides when the driver asks for the status of waiting entries. It goes by their `position`
//!   in the queue and by the `deadlines` of their calls.
//! - `cleanup` removes dead sessions, and `survey` finds them while a program connects (G8).
//! - `expiry` ends this process's holds when its lease runs out (G1, G7) and detects dead processes
//!   (G8).
//! - `reservation` and `hold_back` coordinate the queue with transaction locks.
//! - `jobs` reads and writes the records of jobs, normally on a second connection.

mod cleanup;
mod deadlines;
mod driver;
mod expiry;
mod failure;
mod hold_back;
pub(super) mod jobs;
mod limits;
mod poll;
mod position;
mod reconnect;
pub(super) mod reservation;
pub(super) mod server;
mod session;
mod shared;
#[cfg(test)]
mod simulation;
mod state;
mod survey;
#[cfg(test)]
pub(super) mod tests;
mod waiters;

pub(super) mod admin;

use std::{any::TypeId, sync::Arc, time::Duration};

use tokio::sync::{oneshot, watch};

use self::{
    driver::SessionTask,
    jobs::JobServer,
    server::Amendment,
    session::OwnSession,
    shared::{AdminCommand, REPLY_TIMEOUT, Shared},
    waiters::Waiting,
};
use super::{
    Deletes, Granting, QueueEntry, Request, Store,
    admin::AdminStore,
    job::{JobReply, JobRequest},
    last_cause::LastCause,
};
use crate::{
    background::{clock::Tick, thread::Background, timers::Timers},
    boxed::{BoxFuture, boxed},
    error::Error,
    hold::{Hold, reaper::Reaper},
    observe::Health,
    path::LockPath,
    sync::race,
};

use self::reservation::Reservation;
use crate::{path::list::Paths, token::Ensemble};

/// How long a caller waits for the reply to a request that does not acquire a lock, such as
/// `inspect` or `set_permits`.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The [`Store`] that this engine implements for one process.
struct QueueStore {
    shared: Arc<Shared>,
    admin: Arc<dyn AdminStore>,
    jobs: jobs::requests::Senders,
    transaction_lock_database: Option<TypeId>,
    #[cfg(feature = "sqlx")]
    in_use: Box<dyn Fn() -> BoxFuture<'static, Option<super::InUse>> + Send + Sync>,
    timers: Arc<Timers>,
    lease: Duration,
    outage_wait: Option<Duration>,
    /// The driver drops the sender of this channel after it has closed the session.
    running: watch::Receiver<()>,
}

impl QueueStore {
    async fn connect<S: JobServer + AdminStore>(
        server: Arc<S>,
        background: Arc<Background>,
        settings: Settings,
    ) -> Result<Self, Error> {
        let Settings { lease, connect_timeout, outage_wait, .. } = settings;
        let (started, opened) = oneshot::channel();
        let (jobs, job_attempts) = jobs::requests::queues();
        let (alive, running) = watch::channel(());
        let timers = background.timers().clone();
        let admin = server.clone();
        #[cfg(feature = "sqlx")]
        let asked = server.clone();

        // Connect on the background thread, because a connection stops working when the runtime
        // that created it shuts down.
        background.handle().spawn(boxed(async move {
            let (session, connection) = match OwnSession::start(&*server, &settings).await {
                Ok(started) => started,
                Err(error) => return drop(started.send(Err(error))),
            };

            let OwnSession { id, lease: session_lease, ensemble, .. } = &session;
            let shared =
                Shared::new(settings.identity, server.address(), *id, session_lease.clone(), *ensemble);
            if started.send(Ok(shared.clone())).is_err() {
                // The caller cancelled the connect, so make the driver close the session
                // immediately.
                shared.close();
            }

            let (stop_worker, stop) = oneshot::channel();
            let worker = jobs::worker::Worker::new(server.clone(), shared.clone(), lease);
            let worker = tokio::spawn(boxed(worker.run(job_attempts, stop)));
            SessionTask::new(server, shared, lease, connect_timeout).run(session, connection).await;

            drop(stop_worker);
            let _ = worker.await;
            drop(alive);
        }));

        let shared = opened.await.unwrap_or(Err(Error::closed()))?;
        Ok(Self {
            shared,
            admin,
            jobs,
            transaction_lock_database: S::TRANSACTION_LOCK_DATABASE,
            #[cfg(feature = "sqlx")]
            in_use: Box::new(move || Box::pin(in_use(asked.clone(), lease))),
            timers,
            lease,
            outage_wait,
            running,
        })
    }

    /// Returns a future that waits in the queue. It calls `standby` at its first poll, and sends
    /// `request` only if that function has not put the caller into the queue.
    fn wait(&self, request: Request, standby: impl FnOnce() -> Option<Waiting> + Send + 'static) -> Granting {
        let shared = self.shared.clone();
        let timers = self.timers.clone();
        let lease = self.lease;
        let outage_wait = self.outage_wait;

        Box::pin(async move {
            let joined = standby();
            let now = Tick::now();
            let is_try = joined.is_none() && request.wait_until <= now;
            // A call that tries only once still needs time for one round trip to the server.
            let until = if is_try { now + REPLY_TIMEOUT } else { request.wait_until };
            let _deadline = shared.deadlines.register(request.wait_until);

            let mut waiting = joined.map_or_else(|| shared.wait(request, is_try), Ok)?;
            let outage =
                || outage_wait.map_or(Tick::NEVER, |wait| (now + wait).max(shared.lock().last_reply + lease));

            loop {
                tokio::select! {
                    biased;
                    hold = waiting.turn() => return hold,
                    () = timers.sleep_until(until.min(outage())) => {}
                }

                if Tick::now() >= outage() {
                    return Err(shared.unavailable(now.elapsed()));
                }
                if Tick::now() >= until || shared.is_closed() {
                    return waiting.on_timeout();
                }
            }
        })
    }

    fn ask(&self, command: AdminCommand) -> BoxFuture<'static, Result<Vec<QueueEntry>, Error>> {
        let reply = self.shared.ask(command);
        let timers = self.timers.clone();
        let shared = self.shared.clone();
        Box::pin(async move {
            let queue = race(reply, timers.sleep_until(Tick::now() + ADMIN_TIMEOUT)).await;
            queue.ok_or_else(|| shared.unavailable(ADMIN_TIMEOUT))?.unwrap_or(Err(Error::closed()))
        })
    }
}

/// Lists the paths that have queue entries. It opens a separate connection so that a long list
/// cannot delay heartbeats.
async fn in_use<S: server::Server>(server: Arc<S>, session_timeout: Duration) -> Option<super::InUse> {
    use server::LockConnection;

    let connecting = session::connecting(server::Purpose::Background, session_timeout);
    let (mut connection, ensemble) = session::connect(&*server, connecting).await.ok()?;
    let paths = connection.paths().await;
    connection.disconnect().await;
    Some(super::InUse { ensemble, paths: paths?, tokens_from: None })
}

impl Store for QueueStore {
    fn job(&self, request: JobRequest) -> BoxFuture<'static, Result<JobReply, Error>> {
        self.request_job(request)
    }

    fn set_permits(&self, path: &LockPath, permits: Option<u32>) -> BoxFuture<'static, Result<(), Error>> {
        let reply = self.ask(AdminCommand::Amend(Amendment::Permits { path: path.clone(), permits }));
        Box::pin(async { reply.await.map(drop) })
    }

    fn acquire(&self, request: Request) -> BoxFuture<'static, Result<Arc<Hold>, Error>> {
        self.wait(request, || None)
    }

    fn transaction_lock_database(&self) -> Option<TypeId> {
        self.transaction_lock_database
    }

    fn reserve(&self, paths: Paths, request: &Request) -> Option<(Arc<Reservation>, Granting)> {
        let standby = Reservation::with_standby(&self.shared, paths, request.clone())?;
        Some((standby.reservation.clone(), self.wait(request.clone(), || standby.join())))
    }

    fn expected(&self, paths: &Paths) -> Option<reservation::Expected> {
        Some(self.shared.lock().expected(paths))
    }

    fn has_slow_queue(&self, path: &LockPath) -> bool {
        self.shared.lock().reservations.hold_backs.has_slow_queue(path)
    }

    fn has_moving_queue(&self, path: &LockPath) -> bool {
        self.shared.lock().queues.is_moving(path, Tick::now())
    }

    fn awaits_reply(&self, path: &LockPath) -> bool {
        self.shared.lock().queues.is_joining(path)
    }

    fn inspect(&self, path: &LockPath) -> BoxFuture<'static, Result<Vec<QueueEntry>, Error>> {
        self.ask(AdminCommand::Inspect(path.clone()))
    }

    fn ensemble(&self, _: Tick) -> BoxFuture<'static, Result<Ensemble, Error>> {
        let state = self.shared.lock();
        let ensemble = if state.is_closed { Err(Error::closed()) } else { Ok(state.ensemble) };
        Box::pin(async { ensemble })
    }

    #[cfg(feature = "sqlx")]
    fn in_use(&self) -> BoxFuture<'static, Option<crate::store::InUse>> {
        (self.in_use)()
    }

    fn lease(&self) -> Option<Arc<crate::hold::Lease>> {
        Some(self.shared.lease())
    }

    fn health(&self) -> Health {
        let state = self.shared.lock();
        let now = Tick::now();
        let is_working =
            state.lease.is_connected() && state.lease.verdict(now).is_none() && now >= state.unready_until;
        let awaits_call = state.last_error.as_ref().is_some_and(super::lazy::awaits_call);
        if is_working || awaits_call { Health::Ready } else { Health::Disconnected }
    }

    fn admin(&self, _: &Arc<Reaper>) -> Option<Arc<dyn AdminStore>> {
        Some(self.admin.clone())
    }

    fn deletes(&self) -> Deletes {
        self.shared.lock().queues.deletes()
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        self.shared.close();
        let mut running = self.running.clone();
        Box::pin(async move {
            // The channel carries no values, so this loop ends when the driver drops the sender.
            while running.changed().await.is_ok() {}
        })
    }
}

impl_debug!(QueueStore, |store| server: store.shared.server);

/// A configured store that has not connected yet.
#[cfg_attr(not(feature = "sqlx"), allow(unreachable_pub, reason = "`LockDatabase` needs it public"))]
pub struct Connect {
    admin: Arc<dyn AdminStore>,
    run: Box<dyn FnOnce(Arc<Background>, Settings) -> PendingStore + Send + Sync>,
}

type PendingStore = BoxFuture<'static, Result<Arc<dyn Store>, Error>>;

/// The settings from `LocksBuilder` that the engine needs.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) lease: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) identity: Arc<str>,
    pub(crate) outage_wait: Option<Duration>,
    /// Whether this is an attempt of `connect_lazy` for which no call is waiting.
    pub(crate) is_idle: bool,
    /// The path whose dead holders are watched while connecting, however long that takes.
    pub(crate) watched_path: Option<LockPath>,
    pub(crate) last_cause: LastCause,
}

impl Connect {
    pub(crate) fn to(server: impl JobServer + AdminStore) -> Self {
        let server = Arc::new(server);
        let admin = server.clone();
        let run = |background, settings| {
            boxed(async { Ok(Arc::new(QueueStore::connect(server, background, settings).await?) as _) })
        };
        Self { admin, run: Box::new(run) }
    }

    /// Returns the operator's view of the store, without connecting to it.
    pub(crate) fn admin(&self) -> Arc<dyn AdminStore> {
        self.admin.clone()
    }

    pub(crate) fn run(self, background: Arc<Background>, settings: Settings) -> PendingStore {
        (self.run)(background, settings)
    }
}

impl_debug!(Connect);
