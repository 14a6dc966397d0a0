//! Locks on a server that keeps a line for each path and a heartbeat for each process: a database, or Redis.
//!
//! Waiting, hand-over in memory, leases and the removal of dead processes are here, once. A store implements [`Server`].
//!
//! One connection a process carries everything: heartbeats, and what all of its tasks want. What they want while a request is on
//! its way travels in the next one.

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

/// How long the answer to an errand is waited for.
const ERRAND: Duration = Duration::from_secs(10);

/// The locks of one process on such a server.
struct Queued {
    table: Arc<Table>,
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    takes: Option<TypeId>,
    #[cfg(feature = "sqlx")]
    in_use: Box<dyn Fn() -> BoxFuture<Option<super::InUse>> + Send + Sync>,
    timers: Arc<Timers>,
    lease: Duration,
    outage_wait: Option<Duration>,
    /// Its other end is dropped when the session is closed.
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
        // All of it on our own thread: a connection dies with the runtime that it was made on.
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
                // Whoever wanted it went away: the session is closed at once.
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

/// On a connection of its own: a long list must not delay heartbeats.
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
            // The answer to one try is waited for.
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
            // Nothing is ever sent.
            while running.changed().await.is_ok() {}
        })
    }
}

impl fmt::Debug for Queued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queued").field("server", &self.table.server()).finish_non_exhaustive()
    }
}

/// Opens the locks of a store, once.
#[cfg_attr(not(feature = "sqlx"), allow(unreachable_pub, reason = "`LockDatabase` needs it public"))]
pub struct Connect(Box<Open>);

type Open = dyn FnOnce(Arc<Background>, Settings) -> BoxFuture<Connected> + Send + Sync;
type Connected = Result<Arc<dyn Store>, Error>;

/// What the builder says.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) lease: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) identity: Arc<str>,
    pub(crate) outage_wait: Option<Duration>,
    /// Whether missing tables are created.
    pub(crate) migrate: bool,
}

impl Connect {
    /// `server` is told whether to create missing tables.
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
