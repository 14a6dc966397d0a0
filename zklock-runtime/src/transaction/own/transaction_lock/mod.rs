//! Transaction locks: if the locks are stored in the call's own database, the transaction acquires
//! the lock itself, and COMMIT or ROLLBACK releases it.
//!
//! If the lock is taken, the call first waits briefly in the database's own lock queue. Passing the
//! lock on there needs no extra commit, and the server forgets a waiter whose process has died. But
//! such a waiter occupies a connection, so after the brief wait the call joins the store's queue
//! instead. The call also joins that queue if an attempt fails. A lock from the queue stays held
//! after a rollback, so `begin` can then retry the failed step.
//!
//! This module decides when to make an `attempt`. After a successful one, the `grant` carries the
//! open transaction to `begin`.

mod attempt;
mod grant;

use std::{any::TypeId, sync::Arc, time::Duration};

use sqlx::Pool;
use tokio::{
    runtime::Handle,
    sync::{Semaphore, SemaphorePermit, oneshot::Sender},
    time::{sleep, timeout},
};

use self::attempt::Missed;
pub(crate) use self::attempt::{Attempt, TakeOutcome, Target, TransactionLock};
use crate::{
    background::clock::Tick,
    backoff::Backoff,
    hold::Hold,
    kind::Kind,
    options::LockOptions,
    path::list::Paths,
    store::{Granting, Request, Reservation, ReservationStep, Store},
    sync::race,
    transaction::{
        once_key::Once,
        pool::{
            databases::Databases, idle_limit::IdleTime, run_to_completion::RunToCompletion, state::PoolState,
        },
        spec::Isolation,
    },
};

/// How long a fair call waits before it joins the store's queue. Until then, a later call of another
/// process can get ahead of it (G9).
const FAIR_WAIT: Duration = Duration::from_millis(50);

/// The value of `FAIR_WAIT` for an unfair call. This value must be less than [`grant::MAX_GRANT_AGE`].
const UNFAIR_WAIT: Duration = Duration::from_millis(400);

/// The pauses between attempts, if the call cannot wait in the database. That is the case while the
/// store's queue has entries. Holding back lets the queue drain; if every new call joined it at once,
/// a busy path would never get back to transaction locks.
const HOLD_BACK: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(16));

/// The longest time for which a call retries instead of joining the store's queue. Callers that use
/// the queue get ahead of that call meanwhile.
const MAX_HOLD_BACK: Duration = Duration::from_millis(50);

/// The lower and upper limit for the time that a call spends on attempts, which can hang on an
/// unresponsive connection or a locked row. Between them, the call's `wait` applies. An attempt that
/// times out has to close its connection, so a very short limit would waste connections.
const ATTEMPT_TIME: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(1)];

/// How many round trips an attempt can need, from the pool's ping to its rollback.
const ATTEMPT_ROUND_TRIPS: u32 = 5;

/// A call that gives way ([`TakeOutcome::GaveWay`]) must wait for the next holder, so its `wait` must exceed
/// that holder's `timeout`. zklock cannot see that value, and assumes the longer of the call's own `timeout`
/// and this one.
const USUAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest list of paths that takes transaction locks. This limit keeps each message of an attempt under one
/// megabyte. On PostgreSQL, a long list also needs shares of the `budget` for the server's lock table.
const MAX_PATHS: usize = 250;

/// The locks that a `transactional` call wants to take inside its transaction.
pub(crate) struct TransactionLockRequest {
    pub(crate) paths: Paths,
    pub(crate) options: LockOptions,
    pub(crate) once: Option<Arc<Once>>,
    pub(crate) isolation: Option<Isolation>,
    pub(crate) grace: Duration,
}

impl TransactionLockRequest {
    /// Returns a future that takes transaction locks on all paths, on the installed pool. If that is
    /// not possible, the future sends `request` to the store's queue and yields only the first path.
    pub(crate) fn acquire(self, store: &dyn Store, databases: &Databases, request: Request) -> Granting {
        let granting = match store.transaction_lock_database() {
            #[cfg(feature = "postgres")]
            Some(database) if database == TypeId::of::<sqlx::Postgres>() => {
                self.acquire_on::<sqlx::Postgres>(store, databases, &request)
            }
            #[cfg(feature = "mysql")]
            Some(database) if database == TypeId::of::<sqlx::MySql>() => {
                self.acquire_on::<sqlx::MySql>(store, databases, &request)
            }
            _ => None,
        };
        granting.unwrap_or_else(|| store.acquire(request))
    }

    fn acquire_on<DB: TransactionLock>(
        self,
        store: &dyn Store,
        databases: &Databases,
        request: &Request,
    ) -> Option<Granting> {
        let Self { paths, options, once, isolation, grace } = self;
        let pool = databases.pool::<DB>()?;
        let runtime = Handle::try_current().ok()?;
        let background = databases.background.clone()?;
        let state = databases.pool_states().of(&pool);

        if state.lacks_function() || paths.iter().count() > MAX_PATHS {
            return None;
        }
        if state.idle_limit.compare(needed_idle_time(options)) == IdleTime::TooShort {
            return None;
        }

        let now = Tick::now();
        let wait = request.wait_until.since(now);
        let [least, most] = ATTEMPT_TIME;
        let time_limit = if wait.is_zero() { most } else { wait.clamp(least, most) };
        if ATTEMPT_ROUND_TRIPS * *state.round_trip.lock() > time_limit {
            return None;
        }

        let (reservation, queued) = store.reserve(paths, request)?;
        let waiters = databases.waits_in_database().then(|| state.calls.waiters.clone());
        // Leave half of a short `wait` for the queue, which can name the holder in `Error::Busy`.
        let brief = if options.kind == Kind::Unfair { UNFAIR_WAIT } else { FAIR_WAIT }.min(wait / 2);
        let until = if waiters.is_some() { now + brief } else { now };
        let may_give_way = options.timeout.is_some_and(|timeout| wait > timeout.max(USUAL_TIMEOUT));

        let contest = Contest {
            pool,
            state,
            waiters,
            reservation,
            options,
            once,
            isolation,
            grace,
            until,
            runtime,
            background: background.clone(),
        };

        Some(Box::pin(async move {
            // An attempt runs to its end even if the caller is dropped. Otherwise each cancelled call
            // would cost a connection, and leave a waiting backend behind on the server.
            let granted = RunToCompletion::new(contest.runtime.clone(), |reply| {
                contest.run(time_limit, may_give_way, reply)
            });
            match granted.watched_by(background).await {
                Some(hold) => Ok(hold),
                // The call waits in the queue instead, and begins a new transaction after its grant.
                None => queued.await,
            }
        }))
    }
}

/// Returns how long the server must let the transaction of a call idle. The server's timer can start
/// earlier than the call's `timeout`.
fn needed_idle_time(options: LockOptions) -> Option<Duration> {
    options.timeout.map(|timeout| timeout.saturating_add(grant::MAX_GRANT_AGE))
}

/// One call's attempts to get its transaction locks.
struct Contest<DB: TransactionLock> {
    pool: Pool<DB>,
    state: Arc<PoolState>,
    /// Has a permit for each connection that may wait in the database, or is `None` if none may.
    waiters: Option<Arc<Semaphore>>,
    reservation: Arc<Reservation>,
    options: LockOptions,
    once: Option<Arc<Once>>,
    isolation: Option<Isolation>,
    grace: Duration,
    /// The time at which the call stops its attempts and joins the store's queue.
    until: Tick,
    runtime: Handle,
    background: Handle,
}

impl<DB: TransactionLock> Contest<DB> {
    /// Sends the granted locks to `reply`, or drops `reply` if the call must use the queue. If the
    /// caller is gone, dropping the locks rolls their transaction back.
    async fn run(self, time_limit: Duration, may_give_way: bool, reply: Sender<Arc<Hold>>) {
        // A timeout drops the attempt, which closes its connection and so ends its transaction.
        if let Ok(Some(hold)) = timeout(time_limit, self.contend(may_give_way, &reply)).await {
            drop(self);
            drop(reply.send(hold));
        }
    }

    /// Makes attempts until one gets the locks. Returns `None` if the call must use the queue, or if its
    /// caller is gone.
    async fn contend(&self, mut may_give_way: bool, reply: &Sender<Arc<Hold>>) -> Option<Arc<Hold>> {
        let mut backoff = HOLD_BACK;
        let mut until = self.until;
        let mut has_held_back = false;

        loop {
            let obstacle = match self.reservation.next_step() {
                ReservationStep::Queue => break,
                ReservationStep::Wait => Obstacle::LocalCall,
                ReservationStep::HoldBack => Obstacle::BusyPath,
                ReservationStep::Attempt { expected, is_held } => {
                    let permit = self.permit_to_wait();
                    if permit.is_none() && is_held {
                        // An attempt that may not wait would only find the path held.
                        Obstacle::LocalCall
                    } else {
                        match self.attempt(&expected, permit.is_some(), may_give_way).await {
                            Ok(hold) => return Some(hold),
                            Err(Missed::Busy) => Obstacle::BusyPath,
                            Err(Missed::GaveWay) if reply.is_closed() => return None,
                            // A call gives way only once, so that later calls cannot keep overtaking it.
                            Err(Missed::GaveWay) => {
                                may_give_way = false;
                                continue;
                            }
                            Err(Missed::Failed) => return None,
                        }
                    }
                }
            };

            if matches!(obstacle, Obstacle::BusyPath) && !has_held_back && Tick::now() < until {
                until = self.hold_back_deadline(until)?;
                has_held_back = true;
            }

            if Tick::now() < until && !reply.is_closed() {
                self.pause(&mut backoff, until).await;
            }

            if reply.is_closed() {
                return None;
            }
            if Tick::now() >= until {
                break;
            }
        }

        // The failure counts against the path, so that later calls do not keep holding back in vain.
        if has_held_back {
            self.reservation.on_failed_hold_back();
        }
        None
    }

    /// Returns a permit if the next attempt may wait for the holder in the database. Such a waiter needs
    /// one free connection, and must leave another one for the bodies.
    fn permit_to_wait(&self) -> Option<SemaphorePermit<'_>> {
        if let Some(waiters) = &self.waiters
            && self.free_connections() > 1
            && Tick::now() < self.until
        {
            waiters.try_acquire().ok()
        } else {
            None
        }
    }

    /// Returns the number of connections that the pool has idle or may still open.
    fn free_connections(&self) -> usize {
        let unopened = self.pool.options().get_max_connections().saturating_sub(self.pool.size());
        self.pool.num_idle().saturating_add(unopened as usize)
    }

    /// Returns the time until which the call holds back, which is `until` at the latest. Returns `None` if
    /// the path's queue is unlikely to drain, because the call would then only lose its turn.
    fn hold_back_deadline(&self, until: Tick) -> Option<Tick> {
        self.reservation.may_hold_back().then(|| until.min(Tick::now() + MAX_HOLD_BACK))
    }

    /// Waits until the reservation changes or the next pause has passed. The pause is needed because
    /// nothing notifies the call when the queue drains, or when another process releases the path.
    async fn pause(&self, backoff: &mut Backoff, until: Tick) {
        race(self.reservation.changed(), sleep(backoff.next_pause().min(until.remaining()))).await;
    }
}

/// The reason why a call pauses before its next attempt.
#[derive(Clone, Copy)]
enum Obstacle {
    /// Another call of this process has its turn first, or holds one of the paths.
    LocalCall,
    /// A path has entries in its queue, or the database has found it held. The call *holds back*: it
    /// retries for at most [`MAX_HOLD_BACK`], instead of joining the queue at once.
    BusyPath,
}
