//! The fixture that the transaction tests share.

use std::{
    fmt,
    future::{Future, poll_fn},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::Poll,
    time::Duration,
};

use sqlx::{Pool, pool::PoolOptions};
use tokio::sync::watch;
use uuid::Uuid;

use super::database::TestDatabase;
use crate::{
    background::{clock::Tick, thread::Background},
    error::Error,
    hold::{Contender, Done, Grant, Hold, Lease},
    options::LockOptions,
    path::LockPath,
    token::{Ensemble, FencingToken},
    transaction::{
        body::source::Origin,
        driver::Options,
        joined::{JoinStart, OuterOwner},
        own::begin::{Begin, Connected, NotBegun},
        pool::{state::PoolStates, test_transaction::OuterConnection},
        spec::TxSpec,
        tx::Tx,
    },
};

pub(super) const FENCED: TxSpec = TxSpec { isolation: None, unfenced: false, requires_new: false };
pub(super) const UNFENCED: TxSpec = TxSpec { isolation: None, unfenced: true, requires_new: false };

/// The longest that any test waits for an event.
pub(super) const LONG: Duration = Duration::from_secs(40);
/// A hold limit that a test lets expire. It leaves a slow machine time for BEGIN and a few writes.
pub(super) const SHORT: Duration = Duration::from_secs(6);

/// A test fixture with the parts of a `Locks` that transactions need, on a fresh database.
pub(super) struct Lab<DB: TestDatabase> {
    pub(super) options: Options<DB>,
    /// A pool with a single connection, so that any state left on the connection is visible to its
    /// next user.
    pub(super) pool: Pool<DB>,
    /// A second pool, for inspecting the database from outside the transaction.
    pub(super) beside: Pool<DB>,
    pub(super) background: Arc<Background>,
    pub(super) states: PoolStates,
    tokens: AtomicU64,
}

impl<DB: TestDatabase> Lab<DB> {
    pub(super) async fn new() -> Self {
        Self::on(DB::create().await)
    }

    pub(super) fn on(options: Options<DB>) -> Self {
        Self {
            pool: PoolOptions::new().max_connections(1).connect_lazy_with(options.clone()),
            beside: PoolOptions::new().max_connections(8).connect_lazy_with(options.clone()),
            options,
            background: Arc::new(Background::start().unwrap()),
            states: PoolStates::new(true),
            tokens: AtomicU64::new(1),
        }
    }

    /// Creates a hold on `path` whose limit no test reaches, with a higher token than all earlier holds.
    pub(super) fn hold(&self, path: &str) -> (Arc<Hold>, Released) {
        self.hold_for(path, Some(Duration::from_secs(100)))
    }

    pub(super) fn hold_for(&self, path: &str, timeout: Option<Duration>) -> (Arc<Hold>, Released) {
        // If the path is too long for a `LockPath`, move its leading part into the chroot.
        let below = if path.len() > 400 { path.rfind('/').unwrap() } else { 0 };
        let (chroot, path) = path.split_at(below);
        self.granted(path, timeout, Ensemble::MEMORY, Lease::until(Tick::NEVER, chroot))
    }

    pub(super) fn granted(
        &self,
        path: &str,
        timeout: Option<Duration>,
        ensemble: Ensemble,
        lease: Arc<Lease>,
    ) -> (Arc<Hold>, Released) {
        let token = FencingToken::new(ensemble, self.tokens.fetch_add(1, Ordering::Relaxed), 0, 0);
        let options =
            LockOptions { kind: crate::kind::Kind::Fair, timeout, wait: None, function: "tests::body" };
        let grant =
            Grant { path: LockPath::new(path).unwrap(), options, token, attempt: Uuid::new_v4(), lease };
        let (contender, released) = watch::channel(false);
        (Hold::new(grant, Box::new(Recorder(contender))), Released(released))
    }

    pub(super) async fn begin(&self, hold: &Arc<Hold>) -> Result<Tx<'static, DB>, Error> {
        self.begin_as(hold, FENCED).await
    }

    pub(super) async fn begin_as(&self, hold: &Arc<Hold>, spec: TxSpec) -> Result<Tx<'static, DB>, Error> {
        self.begin_on(&self.pool, hold, spec).await
    }

    pub(super) async fn begin_on(
        &self,
        pool: &Pool<DB>,
        hold: &Arc<Hold>,
        spec: TxSpec,
    ) -> Result<Tx<'static, DB>, Error> {
        let begin = Tx::begin(Origin::Pool(pool.clone()), hold, spec, &self.background, &self.states, GRACE);
        soon(begin).await
    }

    /// Returns the committed ids of the test table, except that of the shared row.
    pub(super) async fn ids(&self) -> Vec<i64> {
        let mut connection = self.beside.acquire().await.unwrap();
        let mut ids = DB::ids(&mut connection).await.unwrap();
        ids.retain(|&id| id != super::database::SHARED);
        ids
    }

    /// Deletes the rows that a test has inserted, so that its next case needs no new database.
    pub(super) async fn delete_rows(&self) {
        let mut connection = self.beside.acquire().await.unwrap();
        DB::run(&mut connection, "DELETE FROM t WHERE id <> 0").await.unwrap();
    }

    /// Makes the fence row of `path` look as if it had not been written for years.
    pub(super) async fn age_fence_row(&self, path: &str) {
        let long_ago = if DB::IN_PROCESS { "0" } else { "'2001-01-01'" };
        let update = format!("UPDATE zklock_fence SET updated_at = {long_ago} WHERE path = '{path}'");
        let mut connection = self.beside.acquire().await.unwrap();
        DB::run(&mut connection, update.leak()).await.unwrap();
    }

    /// Returns whether the shared row is unlocked at this moment.
    pub(super) async fn is_free(&self) -> bool {
        let mut connection = self.beside.acquire().await.unwrap();
        if DB::IN_PROCESS {
            // The check changes the busy timeout of an SQLite connection.
            connection.close_on_drop();
        }
        DB::is_free(&mut connection).await.is_ok()
    }

    /// Returns whether any connection is waiting for a fence row that another transaction has
    /// locked.
    pub(super) async fn waits_for_the_fence(&self) -> bool {
        let mut connection = self.beside.acquire().await.unwrap();
        DB::waits_for_the_fence(&mut connection).await.unwrap()
    }

    /// Asserts that the pool's connection is available, has no open transaction, and has its
    /// original settings.
    pub(super) async fn assert_clean(&self, id: i64) {
        let mut connection = soon(self.pool.acquire()).await.unwrap();
        DB::insert(&mut connection, id).await.unwrap();
        assert!(self.ids().await.contains(&id), "the write is in a transaction that was left open");
        let mut fresh = self.beside.acquire().await.unwrap();
        fresh.close_on_drop();
        assert_eq!(DB::settings(&mut connection).await.unwrap(), DB::settings(&mut fresh).await.unwrap());
    }
}

pub(super) const GRACE: Duration = Duration::from_secs(1);

/// Returns the connection on which a call's body would work.
pub(super) fn connection<'t, DB: TestDatabase>(tx: &'t mut Tx<'_, DB>) -> &'t mut DB::Connection {
    tx.connection().unwrap()
}

/// A contender that is released immediately and reports its release on a channel.
struct Recorder(watch::Sender<bool>);

impl Contender for Recorder {
    fn release(self: Box<Self>, done: Done) {
        self.0.send_replace(true);
        drop(done);
    }
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Recorder")
    }
}

/// Observes whether a lock has been released.
pub(super) struct Released(watch::Receiver<bool>);

impl Released {
    pub(super) fn is_released(&self) -> bool {
        *self.0.borrow()
    }

    pub(super) async fn released(&mut self) {
        soon(self.0.wait_for(|&released| released)).await.unwrap();
    }
}

/// Awaits `future`, and panics if it takes longer than [`LONG`].
pub(super) async fn soon<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(LONG, future).await.expect("the deadline has passed")
}

/// Waits until `condition` returns `true`, and panics if that takes longer than [`LONG`].
pub(super) async fn until<F: Future<Output = bool>>(condition: impl Fn() -> F) {
    soon(async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}

/// Polls `future` up to `steps` times and then drops it. Returns whether it finished first.
///
/// The first polls follow each other at once. Each later one waits for a wake-up, so the number of
/// steps that the future needs does not grow with the time that the server takes.
pub(super) async fn dropped_after<F: Future>(steps: usize, future: F) -> bool {
    const QUICK_STEPS: usize = 20;

    let mut future = pin!(future);
    for step in 1..=steps {
        if poll_fn(|context| Poll::Ready(future.as_mut().poll(context).is_ready())).await {
            return true;
        }
        if step < QUICK_STEPS || step == steps {
            tokio::task::yield_now().await;
        } else {
            // The future has this task's waker, so it ends this wait.
            let mut polls = [Poll::Pending].into_iter();
            soon(poll_fn(|_| polls.next().unwrap_or(Poll::Ready(())))).await;
        }
    }
    false
}

impl<'a, DB: crate::transaction::driver::Database> Tx<'a, DB> {
    /// Begins or joins a transaction without an idempotency key, and without a limit at its fence rows.
    pub(crate) fn begin<'f>(
        origin: Origin<'a, DB>,
        hold: &'f Arc<Hold>,
        spec: TxSpec,
        background: &'f Arc<Background>,
        states: &'f PoolStates,
        grace: Duration,
    ) -> crate::boxed::BoxFuture<'f, Result<Self, Error>>
    where
        'a: 'f,
    {
        match origin {
            Origin::Outer(outer) => Box::pin(async move {
                let outer = OuterConnection::Given(outer);
                let start = JoinStart::new(
                    outer,
                    hold,
                    spec,
                    states.of_joined::<DB>(None),
                    OuterOwner::Manual(None),
                    None,
                );
                start.await?.finish().await.map(Tx::joined)
            }),
            Origin::Pool(pool) => Box::pin(async move {
                let state = states.of(&pool);
                let connected = Connected::to(&pool, hold, &state, None).await?;
                let (hold, background) = (hold.clone(), background.clone());
                let begin = Begin { pool, hold, spec, background, state, grace, once: None, row_wait: None };
                begin.on(connected, Tx::own).await.map_err(|reason| match reason {
                    NotBegun::Failed(error) => error,
                    NotBegun::Blocked | NotBegun::KeyInUse => panic!("{reason:?} without a limit or a key"),
                })
            }),
            Origin::Installed | Origin::Pending(_) => unreachable!("the tests name their connection"),
        }
    }
}
