//! Waits for the turn or the result of a job, without using up a database's connections.
//!
//! A standby normally waits in the lock's queue, with two connections. While a run hangs, cron keeps
//! adding standbys, which would fill PostgreSQL or MySQL. Once enough standbys of later periods are
//! queued to take over at once, a further one needs only their result, so it disconnects and polls.

use std::{
    cmp::Ordering,
    hash::{BuildHasher, RandomState},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tokio::time::{Instant, sleep, timeout};
use zklock::{
    __private::{JobCall, JobRun, start_job},
    Error, JobOutcome, Lock, Locks,
};

use super::{acquire, session::Session};
use crate::{
    failure::Failure,
    logging::NOTICE,
    store::{Database, Dialect},
};

/// The number of queued commands at which further ones poll. If the next run hangs too, twice as many
/// are queued, which still leaves about a quarter of PostgreSQL's default of 100 connections.
const MAX_QUEUED: usize = 16;

/// The longest pause between two polls. A period below a minute has a shorter pause.
const MAX_INTERVAL: Duration = Duration::from_secs(15);

/// The number of error replies in a row that end the polling. A database that is full or starting
/// replies with errors for a while, but so does one that will never accept the request.
const MAX_REJECTIONS: u32 = 8;

/// A standby spends this last part of its wait in the queue, so the wait ends with the store's verdict.
const LAST_WAIT: Duration = Duration::from_secs(1);

/// Waits until this process may run the job, or returns `None` if another run has succeeded. The outer
/// error is a failure to connect again.
pub(super) async fn wait(
    period: Duration,
    mut locks: Locks,
    session: &mut Session<'_>,
) -> Result<Result<Option<JobRun>, Error>, Failure> {
    let Session { path, args, store, .. } = *session;
    let call = JobCall::new(&locks);
    let start =
        async |lock: Lock| start_job(lock.once_per(period).attempts(args.attempts.unwrap_or(1)), &call).await;

    let began = Instant::now();
    let wait = acquire::wait(args).unwrap_or(Duration::MAX);
    let polling_left = || wait.saturating_sub(began.elapsed() + LAST_WAIT);

    let may_poll = wait > LAST_WAIT
        && Database::at(store.url()?).is_some_and(|database| database.dialect != Dialect::Sqlite);
    if may_poll && timeout(polling_left(), is_crowded(period, &locks, session)).await.unwrap_or(false) {
        // This attempt reads the store's clock, which gives the call its period.
        match acquire::acquire(&locks, path, args, store, Some(Duration::ZERO), &start).await {
            Err(Error::Busy { .. } | Error::Unavailable { .. }) => {}
            result => return Ok(result),
        }
    }

    if let Some(due) = call.period_start()
        && call.is_behind_hanging_run()
    {
        tracing::info!(target: NOTICE, "many processes wait for job \"{path}\", so this one disconnects and polls");
        session.close().await;
        locks = loop {
            let _ = timeout(polling_left(), poll(period, due, session)).await;
            match session.connect().await {
                Err(failure) if failure.kind() == "unavailable" && !polling_left().is_zero() => {}
                connected => break connected?,
            }
        };
    }

    let left = polling_left() + wait.min(LAST_WAIT);
    let mut turn = acquire::acquire(&locks, path, args, store, Some(left), &start).await;
    if let Err(Error::Busy { waited, .. }) = &mut turn
        && !wait.is_zero()
    {
        *waited = began.elapsed();
    }
    Ok(turn)
}

/// Returns whether enough commands of later periods wait behind a run. The first check needs no
/// further connection, and is the only one for most jobs.
async fn is_crowded(period: Duration, locks: &Locks, session: &Session<'_>) -> bool {
    locks.inspect(session.path.clone()).await.is_ok_and(|queue| queue.len() > MAX_QUEUED)
        && matches!(Queue::read(period, session).await, Ok(Some(queue)) if queue.later_waiters >= MAX_QUEUED)
}

/// Returns when the standby of the period `due` should connect again, to read its result or to queue.
async fn poll(period: Duration, due: SystemTime, session: &Session<'_>) {
    let mut rejections = 0;
    loop {
        // The pause is well below the period, because the next period's run replaces the result.
        sleep(jitter(MAX_INTERVAL.min(period / 4))).await;

        let queue = match Queue::read(period, session).await {
            Ok(Some(queue)) => queue,
            // If all standbys queued after an outage, they would fill the server.
            Err(failure) if failure.kind() == "unavailable" => {
                tracing::info!(target: NOTICE, "the lock store is unavailable, so this process polls again later");
                continue;
            }
            Err(_) if rejections + 1 < MAX_REJECTIONS => {
                rejections += 1;
                tracing::info!(target: NOTICE, "the lock store has rejected a poll, so this process polls again later");
                continue;
            }
            Ok(None) | Err(_) => return,
        };
        rejections = 0;

        let waiters = match queue.run_period.cmp(&due) {
            Ordering::Less => queue.later_waiters,
            Ordering::Equal => return,
            // A standby has taken over. If all older ones queued for its result, they would fill the server.
            Ordering::Greater => queue.waiters,
        };
        if waiters < MAX_QUEUED {
            return;
        }
    }
}

/// The commands that wait behind a run. Only those with this command's program count, because other
/// users of the lock might not take over.
struct Queue {
    /// The start of the run's period.
    run_period: SystemTime,
    waiters: usize,
    /// The number of waiters that have joined after the run's period.
    later_waiters: usize,
}

impl Queue {
    /// Reads the queue without opening a session. Returns `None` if no run is under way.
    async fn read(period: Duration, session: &Session<'_>) -> Result<Option<Self>, Failure> {
        let Session { path, args, store, .. } = *session;
        let admin = store.builder()?.admin()?;
        let last_run = admin.job(path.clone()).await?;
        let Some(run) = last_run.filter(|run| run.outcome == JobOutcome::Started) else { return Ok(None) };
        let offset =
            run.started.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() % period.as_millis();
        let run_period = run.started - Duration::from_millis(offset.try_into().unwrap_or_default());

        let function = Some(acquire::function_name(&args.command[0]));
        let mut waiters = admin.show(path.clone()).await?.waiters;
        waiters.retain(|waiter| waiter.function == function);
        let later_waiters = waiters.iter().filter(|waiter| waiter.since >= Some(run_period + period)).count();
        Ok(Some(Self { run_period, waiters: waiters.len(), later_waiters }))
    }
}

/// Returns between half of `interval` and all of it, so that the standbys do not connect together.
fn jitter(interval: Duration) -> Duration {
    let [random, ..] = RandomState::new().hash_one(0).to_le_bytes();
    interval.mul_f64(0.5 + f64::from(random) / 512.0)
}
