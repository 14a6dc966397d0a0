//! The lock engine for servers that store a queue per path and a heartbeat per process: the SQL
//! databases and Redis. Each of them implements [`Server`].
//!
//! A process uses one connection for its heartbeats and for the requests of all its tasks. Requests
//! that arrive while a batch is in flight go into the next batch.
//!
//! - `state` tracks this process's queue entries, builds batches, applies replies and hands locks
//!   from task to task in memory. It does no I/O, and it keeps the FIFO order (G9).
//! - `shared` puts that state behind a mutex, and `waiters` is the side of it that callers use. A
//!   cancelled waiter removes its entry (G8), and every wait has a deadline (G13).
//! - `driver` is the background task that sends batches and heartbeats and reconnects. `session`
//!   opens the sessions that it uses.
//! - `expiry` ends this process's holds when its lease runs out (G1, G7) and detects dead processes
//!   (G8).
//! - `reservation` and `standby` coordinate the queue with transaction locks.

mod line;
mod others;
mod relay;
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(super) mod reservation;
pub(super) mod server;
mod session;
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(super) mod standby;
mod table;

#[cfg(any(feature = "postgres", feature = "mysql"))]
use std::any::TypeId;
use std::{fmt, sync::Arc, time::Duration};

use tokio::sync::watch;

use self::{
    server::{Amendment, Server},
    session::{Keeper, Session},
    table::{Question, SILENCE, Table},
};
use super::{BoxFuture, Deletes, QueueEntry, Request, Store};
use crate::{
    background::{clock::Tick, thread::Background, timers::Timers},
    error::Error,
    hold::Hold,
    kind::Kind,
    path::LockPath,
};

#[cfg(any(feature = "postgres", feature = "mysql"))]
use self::reservation::Reservation;
#[cfg(feature = "sqlx")]
use crate::token::Ensemble;

/// How long a caller waits for the reply to an admin request.
const ERRAND: Duration = Duration::from_secs(10);

/// The [`Store`] that this engine implements for one process.
struct Queued {
    table: Arc<Table>,
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    takes: Option<TypeId>,
    #[cfg(feature = "sqlx")]
    in_use: Box<dyn Fn() -> BoxFuture<Option<super::InUse>> + Send + Sync>,
    timers: Arc<Timers>,
    lease: Duration,
    outage_wait: Option<Duration>,
    /// The driver drops the sender of this channel after it has closed the session.
    running: watch::Receiver<()>,
}

impl Queued {
    async fn connect<S: Server>(
        server: S,
        background: Arc<Background>,
        settings: Settings,
    ) -> Result<Self, Error> {
        let Settings { lease, connect_timeout, identity, outage_wait, .. } = settings;
        let (started, opened) = tokio::sync::oneshot::channel();
        let (alive, running) = watch::channel(());
        let (server, timers) = (Arc::new(server), background.timers().clone());
        #[cfg(feature = "sqlx")]
        let asked = server.clone();
        // Connect on the background thread, because a connection stops working when the runtime
        // that created it shuts down.
        background.handle().spawn(async move {
            let asked = Tick::now();
            let opening = tokio::time::timeout(connect_timeout, Session::open(&*server, &identity, lease));
            let session = match opening.await {
                Ok(Ok(session)) => session,
                Ok(Err(error)) => return drop(started.send(Err(error))),
                Err(_) => {
                    let (servers, waited) = (server.address(), asked.elapsed());
                    return drop(started.send(Err(Error::Unavailable { servers, waited, source: None })));
                }
            };
            let Session { id, validity, ensemble, .. } = &session;
            let table = Table::new(identity, server.address(), *id, validity.clone(), *ensemble);
            if started.send(Ok(table.clone())).is_err() {
                // The caller cancelled the connect, so make the driver close the session
                // immediately.
                table.close();
            }
            let keep = Keeper::new(server, table.clone(), lease).run(session);
            if S::IS_RELAYED {
                table.relay.run(Box::pin(keep)).await;
            } else {
                keep.await;
            }
            drop(alive);
        });
        let table = opened.await.unwrap_or(Err(Error::Closed))?;
        Ok(Self {
            table,
            #[cfg(any(feature = "postgres", feature = "mysql"))]
            takes: S::takes(),
            #[cfg(feature = "sqlx")]
            in_use: Box::new(move || Box::pin(in_use(asked.clone()))),
            timers,
            lease,
            outage_wait,
            running,
        })
    }

    fn ask(&self, question: Question) -> BoxFuture<Result<Vec<QueueEntry>, Error>> {
        let (answer, timers) = (self.table.ask(question), self.timers.clone());
        let servers = self.table.server().to_owned();
        Box::pin(async move {
            tokio::select! {
                line = answer => line.unwrap_or(Err(Error::Closed)),
                () = timers.sleep_until(Tick::now() + ERRAND) => {
                    Err(Error::Unavailable { servers, waited: ERRAND, source: None })
                }
            }
        })
    }
}

/// Lists the paths that have queue entries. It opens a separate connection so that a long list
/// cannot delay heartbeats.
#[cfg(feature = "sqlx")]
async fn in_use<S: Server>(server: Arc<S>) -> Option<super::InUse> {
    let (mut link, ensemble) = server.connect().await.ok()?;
    Some(super::InUse { ensemble, paths: server.paths(&mut link).await?, tokens_from: None })
}

impl Store for Queued {
    fn supports(&self, kind: Kind) -> bool {
        !matches!(kind, Kind::Ttl(_))
    }

    fn set_permits(&self, path: &LockPath, permits: Option<u32>) -> BoxFuture<Result<(), Error>> {
        let answer = self.ask(Question::Amend(Amendment::Permits { path: path.clone(), permits }));
        Box::pin(async { answer.await.map(drop) })
    }

    fn acquire(&self, request: Request) -> BoxFuture<Result<Arc<Hold>, Error>> {
        let (table, timers) = (self.table.clone(), self.timers.clone());
        let (lease, outage_wait) = (self.lease, self.outage_wait);
        Box::pin(async move {
            let now = Tick::now();
            let once = request.wait_until <= now;
            // A call that tries only once still needs time for one round trip to the server.
            let until = if once { now + SILENCE } else { request.wait_until };
            let mut waiting = table.wait(request, once)?;
            let outage =
                || outage_wait.map_or(Tick::NEVER, |wait| (now + wait).max(table.last_answer() + lease));
            loop {
                tokio::select! {
                    biased;
                    hold = waiting.turn() => return hold,
                    () = timers.sleep_until(until.min(outage())) => {}
                }
                if Tick::now() >= outage() {
                    return Err(table.unavailable(now.elapsed()));
                }
                if Tick::now() >= until || table.is_closed() {
                    return waiting.time_is_over();
                }
            }
        })
    }

    #[cfg(any(feature = "postgres", feature = "mysql"))]
    fn takes(&self) -> Option<TypeId> {
        self.takes
    }

    #[cfg(any(feature = "postgres", feature = "mysql"))]
    fn reserve(&self, path: &LockPath) -> Option<Reservation> {
        Reservation::new(&self.table, path)
    }

    fn inspect(&self, path: &LockPath) -> BoxFuture<Result<Vec<QueueEntry>, Error>> {
        self.ask(Question::Line(path.clone()))
    }

    #[cfg(feature = "sqlx")]
    fn ensemble(&self, _: Tick) -> BoxFuture<Result<Ensemble, Error>> {
        let ensemble = self.table.ensemble();
        Box::pin(async { ensemble })
    }

    #[cfg(feature = "sqlx")]
    fn fence_key(&self, path: &LockPath) -> String {
        path.as_str().to_owned()
    }

    #[cfg(feature = "sqlx")]
    fn in_use(&self) -> BoxFuture<Option<crate::store::InUse>> {
        (self.in_use)()
    }

    fn deletes(&self) -> Deletes {
        Deletes { pending: self.table.leaving(), ..Deletes::default() }
    }

    fn close(&self) -> BoxFuture<()> {
        self.table.close();
        let mut running = self.running.clone();
        Box::pin(async move {
            // The channel carries no values, so this loop ends when the driver drops the sender.
            while running.changed().await.is_ok() {}
        })
    }
}

impl fmt::Debug for Queued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queued").field("server", &self.table.server()).finish_non_exhaustive()
    }
}

/// A configured store that has not connected yet.
#[cfg_attr(not(feature = "sqlx"), allow(unreachable_pub, reason = "`LockDatabase` needs it public"))]
pub struct Connect(Box<Open>);

type Open = dyn FnOnce(Arc<Background>, Settings) -> BoxFuture<Connected> + Send + Sync;
type Connected = Result<Arc<dyn Store>, Error>;

/// The settings from `LocksBuilder` that the engine needs.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) lease: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) identity: Arc<str>,
    pub(crate) outage_wait: Option<Duration>,
    /// Whether zklock creates missing tables.
    pub(crate) migrate: bool,
}

impl Connect {
    /// Wraps a function that builds the server. Its argument says whether to create missing tables.
    pub(crate) fn to<S: Server>(server: impl FnOnce(bool) -> S + Send + Sync + 'static) -> Self {
        Self(Box::new(|background, settings| {
            let server = server(settings.migrate);
            Box::pin(async move {
                let locks = Queued::connect(server, background, settings).await?;
                Ok(Arc::new(locks) as Arc<dyn Store>)
            })
        }))
    }

    pub(crate) fn run(self, background: Arc<Background>, settings: Settings) -> BoxFuture<Connected> {
        self.0(background, settings)
    }
}

impl std::fmt::Debug for Connect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connect").finish_non_exhaustive()
    }
}
