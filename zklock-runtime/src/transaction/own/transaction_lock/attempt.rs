//! One attempt to take transaction locks.
//!
//! An attempt does everything that must happen before the body runs. It runs BEGIN, acquires the locks, sets
//! the time limits and the savepoint that is checked before COMMIT, advances the fence rows and claims the
//! `once` key. It writes nothing before it has all its locks, so a waiting attempt cannot be part of a
//! deadlock with the body of another call. If any step fails, the attempt is rolled back.

use std::{sync::Arc, time::Duration};

use sqlx::pool::PoolConnection;
use tokio::time::timeout;
use uuid::Uuid;

use super::{
    Contest,
    grant::{MAX_GRANT_AGE, Open},
    needed_idle_time,
};
use crate::{
    background::clock::Tick,
    hold::{Grant, Hold, Lease},
    observe::log,
    path::LockPath,
    store::Expected,
    token::FencingToken,
    transaction::{
        driver::{Database, Limits, entry::Entered, symptoms},
        fence_row::Row,
        once_key::Once,
        own::begin::Begun,
        pool::{self, idle_limit::IdleLimit, tables::Needs},
    },
};

/// How long an attempt waits for a pool connection, which is 10 ms if none is idle, and otherwise 100
/// ms. If more time is left until `Contest::until`, the attempt waits for that long. The call is not
/// in the lock's queue yet, so a longer wait would let other processes get ahead of it.
const CONNECTION_TIMEOUTS: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(100)];

/// A database in which a transaction can acquire locks itself.
pub(crate) trait TransactionLock: Database + IdleLimit {
    /// Begins a transaction and tries to acquire the locks in it. It creates missing fence rows,
    /// provided that the floor row, whose token they start with, exists. After every `Ok` outcome but
    /// `Taken`, the connection must be rolled back and restored. After an error, the connection must
    /// be closed, unless zklock's PostgreSQL function has only found a fence row locked.
    fn take(
        connection: &mut Self::Connection,
        attempt: &Attempt<'_, Self>,
    ) -> impl Future<Output = sqlx::Result<TakeOutcome>> + Send;

    /// Returns whether later attempts are likely to fail with the same error, because of a missing
    /// server feature or privilege.
    fn is_permanent(error: &sqlx::Error) -> bool;
}

pub(crate) struct Attempt<'a, DB: Database> {
    /// The paths to lock, in byte order. The slice is never empty.
    pub(crate) targets: &'a [Target<'a>],
    pub(crate) expected: &'a Expected,
    /// The longest time to wait for the holder of each path. It is zero or at least a millisecond.
    pub(crate) wait: Duration,
    /// Until this time, the attempt may end with [`TakeOutcome::GaveWay`].
    pub(crate) gives_way_until: Option<Tick>,
    pub(crate) identity: &'a DB::Identity,
    pub(crate) limits: Limits,
    pub(crate) once: Option<&'a Once>,
    /// The qualified name of the `zklock_once` table.
    pub(crate) records: &'a str,
    /// The process and the function that acquire the locks, which operators and waiters see.
    pub(crate) process: &'a str,
    pub(crate) function: &'static str,
}

pub(crate) struct Target<'a> {
    pub(crate) path: &'a LockPath,
    /// The fence row to write. Its token is not known yet and is zero.
    pub(crate) row: Row,
    /// Whether the fence row may be missing, because this process has not used the path recently.
    pub(crate) is_new: bool,
}

pub(crate) enum TakeOutcome {
    /// The locks were acquired, all with one token. `is_claimed` says whether the `once` record was
    /// inserted too.
    Taken { token: FencingToken, is_claimed: bool },
    /// A path is held, or has entries in its queue.
    Busy,
    /// The transaction has the locks, but began before their previous holder did. Rolling back passes
    /// the locks on to the next waiter.
    GaveWay,
    /// A fence row could not be advanced.
    Refused,
    /// Transaction locks cannot work with this pool: it connects to a database that does not store
    /// the locks, or its isolation level takes the snapshot before the lock is acquired.
    Unsupported,
    /// The database function that takes the lock did not run.
    NoFunction(Entered),
}

/// The reason why an attempt did not get its locks.
pub(super) enum Missed {
    /// Another attempt may succeed.
    Busy,
    /// The attempt has passed its locks on to any waiter, and the call should try again without a pause.
    GaveWay,
    /// The call must use the queue.
    Failed,
}

impl<DB: TransactionLock> Contest<DB> {
    /// Makes one attempt. With `may_wait`, the attempt waits in the database for the current holder,
    /// until `self.until`. With `may_give_way` as well, it can end with [`Missed::GaveWay`].
    pub(super) async fn attempt(
        &self,
        expected: &Expected,
        may_wait: bool,
        may_give_way: bool,
    ) -> Result<Arc<Hold>, Missed> {
        let Self { state, reservation, options, .. } = self;
        let connection = self.connection().await.ok_or(Missed::Failed)?;

        let id = Uuid::new_v4();
        let writer = Uuid::new_v4();
        // Only SQLite uses the `may_run` callback, and SQLite has no transaction locks.
        let identity = DB::identity(writer, Arc::new(|| true), state);
        let mut open = Open::new(
            Begun::<DB> { connection, writer, identity, is_claimed: false, round_trip: Duration::ZERO },
            &self.runtime,
            &self.background,
        );
        let Begun { connection, identity, is_claimed, round_trip, .. } =
            open.begun.as_mut().ok_or(Missed::Failed)?;

        let needs = Needs { fence: true, once: self.once.is_some() };
        let names = state.tables.locate::<DB>(&mut **connection, needs).await.map_err(|_| Missed::Failed)?;

        let target = |path| {
            let row = Row::named(LockPath::as_str(path), expected.ensemble, names.fence.clone());
            let row = Row { attempt: id.into_bytes(), writer: writer.into_bytes(), ..row };
            Target { path, is_new: !state.knows_row(&row), row }
        };
        let targets: Vec<_> = reservation.paths.iter().map(target).collect();

        if !self.prepare(connection, &targets, expected).await? {
            // No transaction is open, so return the connection to the pool.
            open.begun = None;
            return Err(Missed::Failed);
        }

        let attempt = Attempt {
            targets: &targets,
            expected,
            wait: if may_wait { self.wait_per_path(targets.len()) } else { Duration::ZERO },
            // Keep half of the remaining time for the next attempt.
            gives_way_until: (may_wait && may_give_way).then(|| Tick::now() + self.until.remaining() / 2),
            identity: &*identity,
            limits: self.limits(),
            once: self.once.as_deref(),
            records: &names.once,
            process: reservation.identity(),
            function: options.function,
        };

        let sent = Tick::now();
        let token = match DB::take(connection, &attempt).await {
            Ok(TakeOutcome::Taken { token, is_claimed: has_claimed }) => {
                *is_claimed = has_claimed;
                // Every dialect needs at least two round trips to take a lock.
                *round_trip = sent.elapsed() / 2;
                token
            }
            outcome => return Err(self.on_miss(outcome, expected, open).await),
        };

        // The database holds these locks for as long as the transaction is open, so they have no lease of
        // their own. They are still marked as lost if the session's lease lapses. See `Reservation::register`.
        let grant = |target: &Target<'_>| {
            state.remember_row(&target.row);
            Grant {
                path: target.path.clone(),
                options: *options,
                token,
                attempt: id,
                lease: Lease::unlimited(),
            }
        };
        open.grant(targets.iter().map(grant).collect(), reservation, expected, sent)
            .await
            .ok_or(Missed::Failed)
    }

    async fn connection(&self) -> Option<PoolConnection<DB>> {
        let time_limit =
            CONNECTION_TIMEOUTS[usize::from(self.pool.num_idle() > 0)].max(self.until.remaining());
        timeout(time_limit, pool::acquire(&self.pool)).await.ok()?.ok()
    }

    /// Does the work that must precede BEGIN. Returns `false` if the database lacks the function that
    /// takes the locks, or would end the transaction early.
    async fn prepare(
        &self,
        connection: &mut DB::Connection,
        targets: &[Target<'_>],
        expected: &Expected,
    ) -> Result<bool, Missed> {
        let Self { state, .. } = self;
        let row = &targets[0].row;

        let may_idle = state.idle_limit.check::<DB>(connection, needed_idle_time(self.options)).await;
        if !may_idle.map_err(|_| Missed::Failed)? {
            return Ok(false);
        }

        // Before creating a fence row, confirm that this database still contains the lock store
        // that this process knows. Emptying the tables gives the store a new id (ensemble), and a
        // fence row with the old id would reject every later holder of the path.
        match state.lock_tables.confirm::<DB>(connection, row.ensemble).await {
            Ok(true) => {}
            Err(error) if !DB::is_permanent(&error) => return Err(Missed::Failed),
            Ok(false) | Err(_) => {
                self.reservation.mark_unsupported(expected);
                return Err(Missed::Failed);
            }
        }

        state.claim_table(connection, &self.pool, row).await.map_err(|_| Missed::Failed)?;

        let is_ready = if DB::HAS_FUNCTION {
            state.has_function::<DB>(connection, row).await
        } else {
            state.prepare_floor::<DB>(connection, row).await.map(|()| true)
        };
        is_ready.map_err(|_| Missed::Failed)
    }

    /// Divides the time left until `self.until` among the paths, because the servers limit each wait
    /// on its own. The wait must also end before the statement time limit, which is the call's
    /// `timeout`. The result is rounded down to milliseconds.
    fn wait_per_path(&self, paths: usize) -> Duration {
        let wait = self.until.remaining().min(self.options.timeout.unwrap_or(Duration::MAX) / 2);
        Duration::from_millis(u64::try_from(wait.as_millis() / paths as u128).unwrap_or(0))
    }

    fn limits(&self) -> Limits {
        // The database has its own timer, which releases the lock `timeout + grace` after granting it.
        // This process starts its `timeout` only when it reads the reply, up to `MAX_GRANT_AGE` later.
        // Make `grace` at least that long, so that the database's timer never fires first.
        let grace = self.grace.max(MAX_GRANT_AGE);
        Limits {
            remaining: self.options.timeout,
            grace,
            isolation: self.isolation,
            row_wait: None,
            fenced: true,
            may_only_read: false,
            calls_function: false,
        }
    }

    /// Records what a failed attempt has revealed, and ends its transaction.
    async fn on_miss(
        &self,
        outcome: sqlx::Result<TakeOutcome>,
        expected: &Expected,
        open: Open<DB>,
    ) -> Missed {
        match &outcome {
            Ok(
                TakeOutcome::Taken { .. } | TakeOutcome::Busy | TakeOutcome::GaveWay | TakeOutcome::Refused,
            ) => {}
            Err(error) if DB::HAS_FUNCTION && symptoms::is_wait_over(error) => {}
            Ok(TakeOutcome::NoFunction(called)) => self.state.record_entry(*called),
            Ok(TakeOutcome::Unsupported) => self.reservation.mark_unsupported(expected),
            Err(error) => {
                // After a permanent error, such as a missing privilege, calls use the lock's queue for
                // a while. An error about `zklock_fence` or `zklock_once` is not permanent. The
                // table may just be missing, and `begin` then creates it or reports the problem.
                let is_recoverable =
                    |text: &str| text.contains("zklock_fence") || text.contains("zklock_once");
                if error.as_database_error().is_some_and(|error| !is_recoverable(error.message()))
                    && DB::is_permanent(error)
                {
                    self.reservation.mark_unsupported(expected);
                }

                log!(debug: %error, "could not acquire the lock inside the \
                    transaction; waiting in the queue instead");
                open.close().await;
                return Missed::Failed;
            }
        }

        open.roll_back().await;
        match outcome {
            Ok(TakeOutcome::Busy) => Missed::Busy,
            Ok(TakeOutcome::GaveWay) => Missed::GaveWay,
            _ => Missed::Failed,
        }
    }
}
