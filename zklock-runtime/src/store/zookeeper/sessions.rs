use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use uuid::Uuid;

use super::{
    answer::after, call::Call, config::Config, home::Home, outlet::Answer, store::ZooKeeper, weight::Full,
};
#[cfg(feature = "sqlx")]
use crate::token::Ensemble;
use crate::{
    background::{clock::Tick, thread::Background},
    error::Error,
    hold::Hold,
    kind::Kind,
    path::LockPath,
    store::{BoxFuture, Deletes, QueueEntry, Request, Store},
};

/// The locks of one process, in as many sessions as they need. One is enough for some ten thousand; why not for all,
/// [`Weight`](super::weight::Weight) says.
///
/// A further one is like another process to those before it: whoever waits there has its place among all that wait.
pub(crate) struct Sessions {
    first: ZooKeeper,
    more: Arc<More>,
}

/// Opened one after the other when those before are full, and kept.
struct More {
    background: Arc<Background>,
    config: Config,
    /// `None` when all is closed.
    opened: Mutex<Option<Vec<ZooKeeper>>>,
    /// Held by whoever opens the next one.
    turn: tokio::sync::Mutex<()>,
}

impl Sessions {
    /// Connects, trying again until `wait_until`. Cancel-safe.
    pub(crate) async fn connect(
        background: Arc<Background>,
        config: Config,
        wait_until: Tick,
    ) -> Result<Self, Error> {
        let first = ZooKeeper::connect(background.clone(), config.clone(), wait_until).await?;
        let (opened, turn) = (Mutex::new(Some(Vec::new())), tokio::sync::Mutex::default());
        Ok(Self { first, more: Arc::new(More { background, config, opened, turn }) })
    }

    /// How many there are.
    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        1 + self.more.opened().as_ref().map_or(0, Vec::len)
    }
}

impl More {
    /// In the first one that has room.
    async fn acquire(&self, request: Request) -> Answer {
        let mut number = 0;
        loop {
            let home = self.home(number, request.wait_until).await?;
            match Call::acquire(home, request.clone()).await {
                Err(error) if Full::is(&error) => number += 1,
                answer => return answer,
            }
        }
    }

    /// Opens it where it is missing.
    async fn home(&self, number: usize, wait_until: Tick) -> Result<Arc<Home>, Error> {
        /// One try is made where there is no time to wait.
        const ONE_TRY: Duration = Duration::from_secs(1);

        if let Some(home) = self.find(number)? {
            return Ok(home);
        }
        let started = Tick::now();
        let until = wait_until.max(started + ONE_TRY);
        let open = async {
            let _turn = self.turn.lock().await;
            if let Some(home) = self.find(number)? {
                return Ok(home);
            }
            let next = ZooKeeper::connect(self.background.clone(), self.config.clone(), until).await?;
            let home = next.home.clone();
            self.opened().as_mut().ok_or(Error::Closed)?.push(next);
            Ok(home)
        };
        tokio::select! {
            home = open => home,
            // Somebody else opens it, and has more time.
            () = self.background.sleep_until(until) => Err(after(started, self.config.unavailable(None))),
        }
    }

    fn find(&self, number: usize) -> Result<Option<Arc<Home>>, Error> {
        let opened = self.opened();
        Ok(opened.as_ref().ok_or(Error::Closed)?.get(number).map(|next| next.home.clone()))
    }

    fn opened(&self) -> MutexGuard<'_, Option<Vec<ZooKeeper>>> {
        self.opened.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store for Sessions {
    fn supports(&self, kind: Kind) -> bool {
        self.first.supports(kind)
    }

    fn set_permits(&self, path: &LockPath, permits: Option<u32>) -> BoxFuture<Result<(), Error>> {
        self.first.set_permits(path, permits)
    }

    fn resume(&self, request: Request, id: Uuid) -> BoxFuture<Result<Arc<Hold>, Error>> {
        self.first.resume(request, id)
    }

    fn acquire(&self, request: Request) -> BoxFuture<Result<Arc<Hold>, Error>> {
        let first = Call::acquire(self.first.home.clone(), request.clone());
        let more = self.more.clone();
        Box::pin(async move {
            match first.await {
                Err(error) if Full::is(&error) => more.acquire(request).await,
                answer => answer,
            }
        })
    }

    #[cfg(feature = "sqlx")]
    fn ensemble(&self, wait_until: Tick) -> BoxFuture<Result<Ensemble, Error>> {
        self.first.ensemble(wait_until)
    }

    #[cfg(feature = "sqlx")]
    fn fence_key(&self, path: &LockPath) -> String {
        self.first.fence_key(path)
    }

    #[cfg(feature = "sqlx")]
    fn in_use(&self) -> BoxFuture<Option<crate::store::InUse>> {
        self.first.in_use()
    }

    fn deletes(&self) -> Deletes {
        let opened = self.more.opened();
        opened.iter().flatten().map(ZooKeeper::deletes).fold(self.first.deletes(), |all, one| Deletes {
            pending: all.pending + one.pending,
            retried: all.retried + one.retried,
            refused: all.refused + one.refused,
        })
    }

    fn inspect(&self, path: &LockPath) -> BoxFuture<Result<Vec<QueueEntry>, Error>> {
        self.first.inspect(path)
    }

    fn close(&self) -> BoxFuture<()> {
        let more = self.more.opened().take().unwrap_or_default();
        let closing: Vec<_> = std::iter::once(&self.first).chain(&more).map(ZooKeeper::close).collect();
        Box::pin(async move {
            // They close beside each other, from now on.
            for closed in closing {
                closed.await;
            }
            drop(more);
        })
    }
}

impl fmt::Debug for Sessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let more = self.more.opened().as_ref().map_or(0, Vec::len);
        f.debug_struct("Sessions").field("first", &self.first).field("more", &more).finish()
    }
}
