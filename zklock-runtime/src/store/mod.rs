//! Where locks live. Everything above knows only [`Store`].

use std::{fmt, future::Future, pin::Pin, sync::Arc};

#[cfg(feature = "sqlx")]
use crate::token::Ensemble;
use crate::{
    background::clock::Tick,
    error::Error,
    hold::{Hold, Overseer},
    kind::Kind,
    options::LockOptions,
    path::LockPath,
};

#[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
mod attempt;
pub(crate) mod memory;
#[cfg(feature = "mysql")]
pub(crate) mod mysql;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
#[cfg(any(feature = "sqlx", feature = "redis"))]
pub(crate) mod queue;
#[cfg(feature = "redis")]
pub(crate) mod redis;
#[cfg(feature = "sqlx")]
pub(crate) mod sql;
#[cfg(feature = "sqlite")]
mod sqlite;
#[cfg(feature = "zookeeper")]
pub(crate) mod zookeeper;

#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(crate) use self::queue::{reservation::Reservation, standby::Standby};
pub use crate::observe::{Deletes, QueueEntry};

pub(crate) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A place that grants locks.
///
/// The futures are `'static` and may be polled from any thread and any runtime, or none: timers and I/O are the
/// backend's own, on the thread of its `Locks`.
pub(crate) trait Store: fmt::Debug + Send + Sync {
    /// Whether it keeps locks of this kind. It is asked for no others.
    fn supports(&self, kind: Kind) -> bool {
        matches!(kind, Kind::Fair | Kind::Unfair)
    }

    /// Stores the number of permits that counts for a path, or removes it.
    fn set_permits(&self, _path: &LockPath, _permits: Option<u32>) -> BoxFuture<Result<(), Error>> {
        Box::pin(async { Err(Error::Config { reason: "this store has no permits".to_owned() }) })
    }

    /// Grants a lock that is free, where that can be known without a server. Whoever calls it takes what is granted in the
    /// same breath, so the overseer is not told.
    ///
    /// Errors: what `acquire` would say at once, but for `Busy`.
    fn take(&self, path: LockPath, _options: LockOptions, _now: Tick) -> Result<Taken, Error> {
        Ok(Taken::NotYet(path))
    }

    /// Said once, to a backend that `take`s: who is told of the ends of its holds.
    fn overseen_by(&self, _overseer: Arc<dyn Overseer>) {}

    /// Whether [`holder`](Self::holder) can tell. Of a backend that cannot, the holders are noted one by one.
    fn knows_holders(&self) -> bool {
        false
    }

    /// Which hold of this process is on `path`, by its id.
    fn holder(&self, _path: &LockPath) -> Option<u64> {
        None
    }

    /// Waits in the queue of a path. Dropping the future withdraws: the contender goes away by itself, and a grant
    /// that comes too late is given back.
    ///
    /// Errors: `Busy` when `wait_until` passes, `Unavailable` when it passes without a server, and whatever the
    /// server refuses.
    fn acquire(&self, request: Request) -> BoxFuture<Result<Arc<Hold>, Error>>;

    /// Takes over the lock with a TTL whose contender has this id. Asked only of a backend that supports such locks. The hold
    /// is set to detach when released, so that a caller who leaves does not end the lock.
    fn resume(&self, _request: Request, _id: uuid::Uuid) -> BoxFuture<Result<Arc<Hold>, Error>> {
        Box::pin(async { Err(Error::Config { reason: "only locks on ZooKeeper can be resumed".to_owned() }) })
    }

    /// The type of database whose transactions may be able to take locks by themselves.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    fn takes(&self) -> Option<std::any::TypeId> {
        None
    }

    /// For a path whose lock such a transaction is to try, without waiting.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    fn reserve(&self, _path: &LockPath) -> Option<Reservation> {
        None
    }

    /// The queue of a path as the server sees it, the holder first.
    fn inspect(&self, path: &LockPath) -> BoxFuture<Result<Vec<QueueEntry>, Error>>;

    /// Whose tokens are given out now, waiting for a server until `wait_until`.
    #[cfg(feature = "sqlx")]
    fn ensemble(&self, wait_until: Tick) -> BoxFuture<Result<Ensemble, Error>>;

    /// What the fence row of a path is keyed by.
    #[cfg(feature = "sqlx")]
    fn fence_key(&self, path: &LockPath) -> String;

    /// What the holders and waiters of all processes may still need of a fence table. `None` where the store cannot tell: then no
    /// row is swept. Needs a Tokio runtime.
    #[cfg(feature = "sqlx")]
    fn in_use(&self) -> BoxFuture<Option<InUse>> {
        Box::pin(async { None })
    }

    /// How the deletes of nodes fare.
    fn deletes(&self) -> Deletes;

    /// Ends all that lives on the server, within a bound. Nothing is granted afterwards.
    fn close(&self) -> BoxFuture<()>;
}

/// Everybody who holds or waits now is on one of `paths`, or gets a token of at least `tokens_from`.
#[cfg(feature = "sqlx")]
pub(crate) struct InUse {
    pub(crate) ensemble: Ensemble,
    /// As fence rows are keyed.
    pub(crate) paths: Vec<String>,
    pub(crate) tokens_from: Option<crate::token::FencingToken>,
}

/// What came of [`Store::take`].
pub(crate) enum Taken {
    Granted(Arc<Hold>),
    /// The path is to be asked for by `acquire`.
    NotYet(LockPath),
}

/// What is asked of a backend.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) path: LockPath,
    pub(crate) options: LockOptions,
    /// When to give up; when it is already past, one try is made.
    pub(crate) wait_until: Tick,
    /// Told of the grant before the caller takes it: a caller may be slow to come, and its limit runs meanwhile.
    pub(crate) overseer: Option<Arc<dyn Overseer>>,
}

impl Request {
    pub(crate) fn granted(&self, hold: &Arc<Hold>) {
        if let Some(overseer) = &self.overseer {
            hold.oversee(overseer.clone());
            overseer.granted(hold);
        }
    }
}
