//! Locks that a transaction takes by itself, because it is in the database that has them.
//!
//! One try does all that comes before the body: BEGIN, the lock, limits, savepoint, fence row and the claim of `once`. If anything
//! is in its way it is rolled back, and the call stands in line. There the lock outlives a transaction, so that one can be begun again.

use std::{
    any::{Any, TypeId},
    sync::Arc,
    time::Duration,
};

use sqlx::{Pool, pool::PoolConnection};
use tokio::{runtime::Handle, time::timeout};
use uuid::Uuid;

use super::{
    begin::{Begun, linger},
    database::{Database, Limits},
    databases::Databases,
    fence::{Fence, Row},
    once::Once,
    tables::Needs,
};
use crate::{
    background::clock::Tick,
    error::Error,
    hold::{Contender, Done, Grant, Hold, Lease},
    options::LockOptions,
    path::LockPath,
    store::{BoxFuture, Reservation, Standby, Store},
    token::FencingToken,
};

/// How long a connection is waited for where the pool has none idle, and where it has. Other processes may get in line meanwhile.
const PATIENCE: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(100)];

/// How long a try may take, on a silent link or behind a locked row.
const ONE_TRY: Duration = Duration::from_secs(1);

/// A shorter `wait` ends it sooner, though not before this time: a try that is cut off costs its connection.
const SHORTEST_TRY: Duration = Duration::from_millis(100);

/// A grant counts only if its answer is read within this time. The database's idle limit runs from its grant and `timeout` from
/// ours: a process that was paused in between would start its body under a lock that the database has freed.
const FRESH: Duration = Duration::from_millis(500);

/// A database whose transactions can take locks by themselves.
pub(super) trait Takes: Database {
    /// Leaves a transaction open, whatever comes of it. After an error the connection must be closed.
    fn take(
        connection: &mut Self::Connection,
        attempt: &Attempt<'_, Self>,
    ) -> impl Future<Output = sqlx::Result<Tried>> + Send;

    /// Whether each further try would get this error too: the server lacks something, or we a right.
    fn is_lasting(error: &sqlx::Error) -> bool;
}

pub(super) struct Attempt<'a, DB: Database> {
    pub(super) reservation: &'a Reservation,
    /// Complete but for its token.
    pub(super) row: &'a Row,
    pub(super) mark: &'a DB::Mark,
    pub(super) limits: Limits,
    pub(super) once: Option<&'a Once>,
    /// The table of the records of `once`.
    #[cfg_attr(not(feature = "postgres"), expect(dead_code, reason = "it has one name on MySQL"))]
    pub(super) records: &'a str,
}

pub(super) enum Tried {
    /// `is_claimed`: the record of `once` was inserted.
    Taken { token: FencingToken, is_claimed: bool },
    /// Somebody has the lock or waits for it, or the fence row was not raised.
    Busy,
    /// This is not the database of the locks, or a transaction there sees what was before its lock.
    Unfit,
}

type Granted = BoxFuture<Result<Arc<Hold>, Error>>;

/// Takes the lock in a transaction of the installed pool, where that is possible and it is free; else by `in_line`.
pub(crate) fn take_first(
    store: &dyn Store,
    databases: &Databases,
    grace: Duration,
    path: &LockPath,
    options: LockOptions,
    once: Option<Arc<Once>>,
    in_line: Granted,
) -> Granted {
    match store.takes() {
        #[cfg(feature = "postgres")]
        Some(database) if database == TypeId::of::<sqlx::Postgres>() => {
            take_on::<sqlx::Postgres>(store, databases, grace, path, options, once, in_line)
        }
        #[cfg(feature = "mysql")]
        Some(database) if database == TypeId::of::<sqlx::MySql>() => {
            take_on::<sqlx::MySql>(store, databases, grace, path, options, once, in_line)
        }
        _ => in_line,
    }
}

fn take_on<DB: Takes>(
    store: &dyn Store,
    databases: &Databases,
    grace: Duration,
    path: &LockPath,
    options: LockOptions,
    once: Option<Arc<Once>>,
    in_line: Granted,
) -> Granted {
    let (Some(pool), Ok(runtime)) = (databases.pool::<DB>(), Handle::try_current()) else {
        return in_line;
    };
    let Some(reservation) = store.reserve(path) else { return in_line };
    let standby = Standby::new(in_line);
    if options.wait != Some(Duration::ZERO) {
        reservation.keep_turn(&standby);
    }
    let fence = databases.fence().clone();
    // So the idle limit outlasts the `timeout` of every grant that counts.
    let grace = grace.max(FRESH);
    let limits = Limits { remaining: options.timeout, grace, isolation: None, fenced: true };
    let patience =
        options.wait.filter(|wait| !wait.is_zero()).map_or(ONE_TRY, |wait| wait.clamp(SHORTEST_TRY, ONE_TRY));
    let attempt = Try { pool, fence, options, limits, once, runtime };
    Box::pin(async move {
        // What was begun when the time is over goes with its connection.
        if let Ok(Some(hold)) = timeout(patience, attempt.run(reservation)).await {
            drop(standby.take());
            return Ok(hold);
        }
        standby.take().await
    })
}

struct Try<DB: Takes> {
    pool: Pool<DB>,
    fence: Arc<Fence>,
    options: LockOptions,
    limits: Limits,
    once: Option<Arc<Once>>,
    runtime: Handle,
}

impl<DB: Takes> Try<DB> {
    async fn run(self, reservation: Reservation) -> Option<Arc<Hold>> {
        let connection = self.connection().await?;
        let Self { pool, fence, options, limits, once, runtime } = self;
        let (attempt, writer) = (Uuid::new_v4(), Uuid::new_v4());
        // Only SQLite asks whether a statement may run.
        let mark = DB::mark(writer, Arc::new(|| true));
        let mut open =
            Open { begun: Some(Begun::<DB> { connection, writer, mark, is_claimed: false }), runtime };
        let begun = open.begun.as_mut()?;
        let needs = Needs { fence: true, once: once.is_some() };
        let names = fence.tables.locate(&mut *begun.connection, &pool, needs).await.ok()?;
        let row = Row::named(reservation.path.as_str(), reservation.expected.ensemble, names.fence);
        let row = Row { attempt: attempt.into_bytes(), writer: writer.into_bytes(), ..row };
        fence.prepare::<DB>(&mut *begun.connection, &pool, &row).await.ok()?;
        let (once, records) = (once.as_deref(), &*names.once);
        let wanted =
            Attempt { reservation: &reservation, row: &row, mark: &begun.mark, limits, once, records };
        let sent = Tick::now();
        match DB::take(&mut begun.connection, &wanted).await {
            Ok(Tried::Taken { token, is_claimed }) => {
                begun.is_claimed = is_claimed;
                // The lock lasts as long as the transaction: its COMMIT need not wait for the session's connection.
                let grant = Grant {
                    path: reservation.path.clone(),
                    options,
                    token,
                    attempt,
                    validity: Lease::unlimited(),
                };
                let (runtime, table) = (open.runtime.clone(), reservation.table.clone());
                let hold = Hold::new(grant, Box::new(Inside { open, reservation }));
                // After the hold has read the clock, so that no pause fits in between.
                if table.watch(&hold) && sent.elapsed() < FRESH {
                    return Some(hold);
                }
                Open::<DB> { begun: hold.take_connection(), runtime }.roll_back().await;
            }
            Ok(Tried::Busy) => open.roll_back().await,
            Ok(Tried::Unfit) => {
                reservation.mark_unfit();
                open.roll_back().await;
            }
            Err(error) => {
                // The call creates these tables when it has stood in line, or says what is wrong with them.
                let is_mended = |text: &str| text.contains("zklock_fence") || text.contains("zklock_once");
                if error.as_database_error().is_some_and(|error| !is_mended(error.message()))
                    && DB::is_lasting(&error)
                {
                    reservation.mark_unfit();
                }
                tracing::debug!(target: "zklock", %error, "a transaction cannot take its lock by itself");
                open.close().await;
            }
        }
        None
    }

    async fn connection(&self) -> Option<PoolConnection<DB>> {
        let patience = PATIENCE[usize::from(self.pool.num_idle() > 0)];
        let mut acquire = Box::pin(self.pool.acquire());
        if let Ok(connection) = timeout(patience, &mut acquire).await {
            return connection.ok();
        }
        self.runtime.spawn(linger(acquire));
        None
    }
}

/// A transaction that no call has gone on with yet. Dropping it closes its connection.
struct Open<DB: Takes> {
    begun: Option<Begun<DB>>,
    runtime: Handle,
}

impl<DB: Takes> Open<DB> {
    async fn roll_back(mut self) {
        if let Some(Begun { connection, mark, .. }) = &mut self.begun
            && DB::roll_back(connection).await.is_ok()
            && DB::restore(connection, mark).await.is_ok()
        {
            let _context = self.runtime.enter();
            self.begun = None;
        }
    }

    /// Rolls back first: a call that tries once must not find its own lock still taken.
    async fn close(mut self) {
        if let Some(begun) = &mut self.begun {
            let _ = DB::roll_back(&mut begun.connection).await;
        }
    }
}

impl<DB: Takes> Drop for Open<DB> {
    fn drop(&mut self) {
        // A connection spawns when it is dropped, and this may be outside of every runtime.
        let _context = self.runtime.enter();
        if let Some(mut begun) = self.begun.take() {
            begun.connection.close_on_drop();
        }
    }
}

/// The lock that a transaction has taken.
struct Inside<DB: Takes> {
    open: Open<DB>,
    reservation: Reservation,
}

impl<DB: Takes> Contender for Inside<DB> {
    fn release(self: Box<Self>, done: Done) {
        let Self { open, reservation } = *self;
        // Else it has ended with its transaction.
        if open.begun.is_some() {
            open.runtime.clone().spawn(async move {
                open.roll_back().await;
                drop((reservation, done));
            });
        }
    }

    fn connection(&mut self, wanted: TypeId) -> Option<Box<dyn Any + Send>> {
        Some(Box::new(self.open.begun.take_if(|_| wanted == TypeId::of::<Begun<DB>>())?))
    }
}

impl<DB: Takes> std::fmt::Debug for Inside<DB> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inside").field("path", &self.reservation.path).finish_non_exhaustive()
    }
}
