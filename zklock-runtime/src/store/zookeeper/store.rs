//! Runs the store's requests on one session at a time.

use std::{sync::Arc, time::Duration};

use tokio::sync::{oneshot, watch};

use super::{
    call::common::{Common, Current},
    config::Config,
    errors::{AttemptError, after},
    inspect,
    session::{Session, ensemble_check, io::Io, probe, supervisor},
    shared::Recipe,
};
use crate::{
    background::{clock::Tick, thread::Background},
    backoff::Backoff,
    boxed::{BoxFuture, boxed, outlined},
    error::Error,
    path::LockPath,
    store::{Deletes, QueueEntry},
};

/// The store on a single session, which is replaced whenever it expires.
pub(crate) struct ZooKeeper {
    pub(crate) common: Arc<Common>,
    closing: watch::Sender<bool>,
}

impl ZooKeeper {
    /// Connects, retrying until `wait_until`. Cancel-safe: at worst, an unused session is left to
    /// expire.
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

        let (tasks, current) = on_background(&background, async move {
            let io = Io::start(&handle)?;

            let mut last = None;
            let opened = tokio::select! {
                opened = open(&opening, &io, &mut last) => opened,
                () = tokio::time::sleep(wait_until.remaining()) => Err(match last {
                    Some(error @ Error::Unavailable { .. }) => error,
                    _ => opening.unavailable(None),
                }),
            };

            let first = opened.map_err(|error| after(started, error))?;
            ensemble_check::check_at_connect(&first, wait_until).await?;

            let (current, receiver) = watch::channel(Current::Live(first.clone()));
            let tasks = io.tasks.clone();
            handle.spawn(boxed(supervisor::supervise(opening, first, io, current, closed)));
            Ok((tasks, receiver))
        })
        .await?;

        Ok(Self {
            common: Arc::new(Common { background, tasks, config, current, recipe: Recipe::default() }),
            closing,
        })
    }

    /// Returns an `expiry` for [`until`](Self::until) that allows one session timeout.
    pub(super) fn session_timeout(&self) -> impl Future<Output = ()> + use<> {
        let limit = self.common.config.session_timeout;
        async move { tokio::time::sleep(limit).await }
    }

    /// Runs `task` on the background thread, and retries it on each new session, until `expiry` returns there.
    pub(super) fn until<T, F>(
        &self,
        expiry: impl Future<Output = ()> + Send + 'static,
        path: &LockPath,
        task: impl Fn(Arc<Session>, LockPath) -> F + Send + Sync + 'static,
    ) -> BoxFuture<'static, Result<T, Error>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, AttemptError>> + Send,
    {
        let common = self.common.clone();
        let path = path.clone();
        Box::pin(async move {
            let background = common.background.clone();
            let started = Tick::now();
            on_background(&background, async move {
                tokio::select! {
                    done = common.on_any_session(|session| task(session, path.clone())) => done,
                    () = expiry => Err(after(started, common.config.unanswered())),
                }
            })
            .await
        })
    }

    pub(super) fn deletes(&self) -> Deletes {
        let deletes = self.common.current.borrow().session().map(|session| session.janitor.deletes());
        let deletes = deletes.unwrap_or_default();
        Deletes { pending: deletes.pending + self.common.recipe.deletes.receiver_count(), ..deletes }
    }

    pub(super) fn inspect(&self, path: &LockPath) -> BoxFuture<'static, Result<Vec<QueueEntry>, Error>> {
        self.until(self.session_timeout(), path, |session, path| async move {
            outlined(inspect::read(&session, &path, inspect::MOST)).await
        })
    }

    pub(super) fn close(&self) -> BoxFuture<'static, ()> {
        /// How long `close` keeps the session open to delete our TTL nodes. The server does not
        /// delete these nodes when the session ends.
        const SETTLING: Duration = Duration::from_secs(5);

        if self.common.recipe.persistent.receiver_count() > 0 {
            let common = self.common.clone();
            let closing = self.closing.clone();
            self.common.tasks.spawn(async move {
                let _ = tokio::time::timeout(SETTLING, common.recipe.persistent.closed()).await;
                closing.send_replace(true);
            });
        } else {
            self.closing.send_replace(true);
        }

        let mut current = self.common.current.clone();
        Box::pin(async move {
            // The supervisor closes the session within a time limit, and then drops the sender.
            while current.changed().await.is_ok() {}
        })
    }
}

/// Closes the session in the background if `close` was not called.
impl Drop for ZooKeeper {
    fn drop(&mut self) {
        self.closing.send_replace(true);
    }
}

/// Opens the first session, retrying while the servers are unavailable. Stores the latest error in
/// `last`.
async fn open(config: &Arc<Config>, io: &Io, last: &mut Option<Error>) -> Result<Arc<Session>, Error> {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
    loop {
        let started = Tick::now();
        let error = match outlined(Session::open(config, &io.tasks)).await {
            Err(error @ Error::Unavailable { .. }) => error,
            opened => return opened,
        };

        // The deadline may pass during the probe, so keep an error before it begins.
        last.get_or_insert_with(|| error.clone());
        match outlined(probe::explain(config, started, error)).await {
            error @ Error::Unavailable { .. } => {
                config.record_failure(&error);
                *last = Some(error);
            }
            error => return Err(error),
        }

        backoff.pause().await;
    }
}

/// Runs `task` on the background thread, so that the caller can use any executor. Dropping the future
/// stops `task`.
async fn on_background<T: Send + 'static>(
    background: &Background,
    task: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    let (mut answer, answered) = oneshot::channel();
    background.handle().spawn(boxed(async move {
        tokio::select! {
            result = task => drop(answer.send(result)),
            () = answer.closed() => {}
        }
    }));
    // The sender is dropped without a reply only if the background thread has stopped.
    answered.await.unwrap_or(Err(Error::closed()))
}

impl_debug!(ZooKeeper, |keeper| config: keeper.common.config);
