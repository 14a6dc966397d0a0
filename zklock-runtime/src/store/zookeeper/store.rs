use std::{fmt, future::Future, sync::Arc, time::Duration};

use tokio::sync::{oneshot, watch};
use uuid::Uuid;
use zookeeper_client as zk;

#[cfg(feature = "sqlx")]
use super::witness;
use super::{
    answer::{Setback, after},
    backoff::Backoff,
    call::Call,
    config::Config,
    home::{Current, Home},
    inspect,
    io::Io,
    recipe::{self, state::Recipe, ttl::resume::resume},
    session::Session,
    supervisor, worlds,
};
#[cfg(feature = "sqlx")]
use crate::token::Ensemble;
use crate::{
    background::{
        clock::Tick,
        thread::{Background, sleep_until},
    },
    error::Error,
    hold::Hold,
    kind::Kind,
    path::LockPath,
    store::{BoxFuture, Deletes, QueueEntry, Request, Store},
};

/// Locks on one ensemble.
pub(crate) struct ZooKeeper {
    pub(super) home: Arc<Home>,
    closing: watch::Sender<bool>,
}

impl ZooKeeper {
    /// Connects, trying again until `wait_until`. Cancel-safe: nothing is left behind but a session that times out.
    pub(crate) async fn connect(
        background: Arc<Background>,
        config: Config,
        wait_until: Tick,
    ) -> Result<Self, Error> {
        let config = Arc::new(config);
        let (closing, closed) = watch::channel(false);
        let started = Tick::now();
        let handle = background.handle().clone();
        let opening = config.clone();
        let (tasks, current) = on_engine(&background, move |gone| async move {
            let io = Io::start(&handle)
                .map_err(|error| Error::Config { reason: format!("cannot start a thread: {error}") })?;
            let mut last = None;
            let opened = tokio::select! {
                opened = open(&opening, &io, &mut last) => opened,
                () = sleep_until(&handle, wait_until) => Err(match last {
                    Some(error @ Error::Unavailable { .. }) => error,
                    _ => opening.unavailable(None),
                }),
                () = gone => Err(Error::Closed),
            };
            let first = opened.map_err(|error| after(started, error))?;
            worlds::first_look(&first.0, wait_until).await?;
            let (current, receiver) = watch::channel(Current::Live(first.0.clone()));
            let tasks = io.tasks().clone();
            handle.spawn(supervisor::supervise(opening, first, io, current, closed));
            Ok((tasks, receiver))
        })
        .await?;
        Ok(Self {
            home: Arc::new(Home { background, tasks, config, current, recipe: Recipe::default() }),
            closing,
        })
    }

    /// Runs `task` on the engine's thread until a session answers it, for one session timeout at most.
    fn briefly<T, F>(
        &self,
        path: &LockPath,
        task: impl Fn(Arc<Session>, LockPath) -> F + Send + Sync + 'static,
    ) -> BoxFuture<Result<T, Error>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Setback>> + Send,
    {
        let (home, path) = (self.home.clone(), path.clone());
        Box::pin(async move {
            let (background, started) = (home.background.clone(), Tick::now());
            on_engine(&background, move |gone| async move {
                tokio::select! {
                    done = home.on_any_session(|session| task(session, path.clone())) => done,
                    () = tokio::time::sleep(home.config.session_timeout) => Err(after(started, home.config.unavailable(None))),
                    () = gone => Err(Error::Closed),
                }
            })
            .await
        })
    }
}

impl Store for ZooKeeper {
    fn supports(&self, _kind: Kind) -> bool {
        true
    }

    fn set_permits(&self, path: &LockPath, permits: Option<u32>) -> BoxFuture<Result<(), Error>> {
        self.briefly(path, move |session, path| async move {
            recipe::permits::store(&session, &path, permits).await
        })
    }

    fn resume(&self, request: Request, id: Uuid) -> BoxFuture<Result<Arc<Hold>, Error>> {
        let (tasks, resume) = (self.home.tasks.clone(), resume(self.home.clone(), request, id));
        Box::pin(async move { tasks.run(resume).await.unwrap_or(Err(Error::Closed)) })
    }

    fn acquire(&self, request: Request) -> BoxFuture<Result<Arc<Hold>, Error>> {
        Box::pin(Call::acquire(self.home.clone(), request))
    }

    #[cfg(feature = "sqlx")]
    fn ensemble(&self, wait_until: Tick) -> BoxFuture<Result<Ensemble, Error>> {
        let (home, started) = (self.home.clone(), Tick::now());
        Box::pin(async move {
            tokio::select! {
                session = super::home::live(&home.current, None) => Ok(session?.home.ensemble),
                () = home.background.sleep_until(wait_until) => Err(after(started, home.config.unavailable(None))),
            }
        })
    }

    #[cfg(feature = "sqlx")]
    fn fence_key(&self, path: &LockPath) -> String {
        format!("{}{path}", self.home.config.address.chroot())
    }

    #[cfg(feature = "sqlx")]
    fn in_use(&self) -> BoxFuture<Option<crate::store::InUse>> {
        let current = self.home.current.clone();
        Box::pin(async move {
            let session = super::home::live(&current, None).await.ok()?;
            let client = zk::Client::clone(&*session.client().ok()?);
            witness::in_use(client, &session.home).await
        })
    }

    fn deletes(&self) -> Deletes {
        let deletes = match &*self.home.current.borrow() {
            Current::Live(session) => session.janitor.deletes(),
            Current::None(_) | Current::Closed => Deletes::default(),
        };
        Deletes { pending: deletes.pending + self.home.recipe.pending_deletes(), ..deletes }
    }

    fn inspect(&self, path: &LockPath) -> BoxFuture<Result<Vec<QueueEntry>, Error>> {
        self.briefly(path, |session, path| async move { inspect::queue_of(&session, &path).await })
    }

    fn close(&self) -> BoxFuture<()> {
        /// How long the session stays open for the deletes of nodes with a TTL, which its end would leave behind.
        const SETTLING: Duration = Duration::from_secs(5);

        if self.home.recipe.has_persistent_nodes() {
            let (home, closing) = (self.home.clone(), self.closing.clone());
            self.home.tasks.spawn(async move {
                let _ = tokio::time::timeout(SETTLING, home.recipe.settled()).await;
                closing.send_replace(true);
            });
        } else {
            self.closing.send_replace(true);
        }
        let mut current = self.home.current.clone();
        Box::pin(async move {
            // The supervisor closes the session within a bound, and then lets go of the other end.
            while current.changed().await.is_ok() {}
        })
    }
}

/// Without a `close` before it, the session is closed in the background.
impl Drop for ZooKeeper {
    fn drop(&mut self) {
        self.closing.send_replace(true);
    }
}

/// The first session, `last` being what the last try failed with.
async fn open(
    config: &Arc<Config>,
    io: &Io,
    last: &mut Option<Error>,
) -> Result<(Arc<Session>, zk::StateWatcher), Error> {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
    loop {
        match Session::open(config, io.tasks()).await {
            Err(error @ Error::Unavailable { .. }) => *last = Some(error),
            opened => return opened,
        }
        backoff.pause().await;
    }
}

/// Runs a task on the engine's thread, for a caller that may be polled anywhere. The task is told when the caller
/// is gone.
async fn on_engine<T, F>(background: &Background, task: impl FnOnce(Gone) -> F) -> Result<T, Error>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Error>> + Send + 'static,
{
    let (answer, answered) = oneshot::channel();
    let (here, gone) = oneshot::channel::<()>();
    let task = task(Box::pin(async move {
        // Nothing is ever sent: this resolves when the other end is dropped.
        let _ = gone.await;
    }));
    background.handle().spawn(async move {
        // If nobody takes the answer it is dropped here, and a hold with it, which gives it back.
        let _ = answer.send(task.await);
    });
    let answer = answered.await;
    drop(here);
    // Without an answer the engine has stopped.
    answer.unwrap_or(Err(Error::Closed))
}

type Gone = std::pin::Pin<Box<dyn Future<Output = ()> + Send>>;

impl fmt::Debug for ZooKeeper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ZooKeeper").field("config", &self.home.config).finish_non_exhaustive()
    }
}
