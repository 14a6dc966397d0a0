//! Waits for the turn or the result of a job, without using up the store's connections.
//!
//! While a run hangs, cron keeps adding processes, and each waiting process has two connections. Only
//! the first few therefore wait in the lock's queue, from which they take over at once. The others
//! disconnect, and poll until the record has their result or the queue has room.

use std::{
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout};
use zklock::{
    __private::{JobCall, JobRun, start_job},
    Error, Lock, Locks,
};

use super::{Args, acquire, session::Session};
use crate::{failure::Failure, logging::NOTICE};

/// The number of waiting commands at which further ones stay out of the queue.
const MAX_QUEUED: usize = 4;

/// A standby spends this last part of its wait in the queue, so the wait ends with the store's verdict.
const LAST_WAIT: Duration = Duration::from_secs(1);

/// Waits until this process may run the job, or another run has given its result. The outer error is a
/// failure to connect again.
pub(super) async fn wait(
    period: Duration,
    mut locks: Locks,
    session: &mut Session<'_>,
) -> Result<Turn, Failure> {
    let args = session.args;
    let call = JobCall::new(&locks);
    let began = Instant::now();
    let wait = acquire::wait(args).unwrap_or(Duration::MAX);
    let mut turn = wait_for(wait, period, &call, &mut locks, session).await?;

    // The next run can replace an outcome between two polls. Its own outcome counts for this call too, but
    // the default wait does not allow for a second run.
    if matches!(turn, Err(Error::Busy { .. })) && call.has_missed_outcome() && args.wait.is_none() {
        turn = wait_for(wait, period, &call, &mut locks, session).await?;
    }

    if let Err(Error::Busy { waited, .. }) = &mut turn
        && !wait.is_zero()
    {
        *waited = began.elapsed();
    }
    Ok(turn)
}

/// The run of this process, or `None` if another run has succeeded.
type Turn = Result<Option<JobRun>, Error>;

/// Polls while the queue is crowded, and spends the rest of `wait` in the queue.
async fn wait_for(
    wait: Duration,
    period: Duration,
    call: &JobCall,
    locks: &mut Locks,
    session: &mut Session<'_>,
) -> Result<Turn, Failure> {
    let Session { path, args, store, .. } = *session;
    let start =
        async |lock: Lock| start_job(lock.once_per(period).attempts(args.attempts.unwrap_or(1)), call).await;
    let began = Instant::now();
    let polling_left = || wait.saturating_sub(began.elapsed() + LAST_WAIT);
    let interval = poll_interval(period, args);

    let mut was_crowded = false;
    while !polling_left().is_zero() {
        let is_crowded = timeout(polling_left(), is_crowded(locks, session)).await.unwrap_or(false);
        let pause = if is_crowded {
            match acquire::acquire(locks, path, args, store, Some(Duration::ZERO), &start).await {
                Err(Error::Busy { .. } | Error::Unavailable { .. }) => jitter(interval),
                result => return Ok(result),
            }
        } else if was_crowded && would_replace_record(call, locks, session).await {
            // The other disconnected standbys must first read their result.
            interval
        } else {
            break;
        };
        if !std::mem::replace(&mut was_crowded, is_crowded) {
            tracing::info!(target: NOTICE, "many processes wait for job \"{path}\", so this one disconnects and polls");
        }

        session.close().await;
        sleep(pause.min(polling_left())).await;
        *locks = loop {
            match session.connect().await {
                Err(failure) if failure.kind() == "unavailable" && !polling_left().is_zero() => {
                    sleep(jitter(interval).min(polling_left())).await;
                }
                connected => break connected?,
            }
        };
    }

    let left = polling_left() + wait.min(LAST_WAIT);
    Ok(acquire::acquire(locks, path, args, store, Some(left), &start).await)
}

/// Returns the longest pause between two polls. It grows with the number of processes that one host's
/// scheduler can start during a run, so that they poll only a few times per second together.
fn poll_interval(period: Duration, args: &Args) -> Duration {
    let between_calls = period.min(Duration::from_mins(1));
    let processes = args.timeout.unwrap_or_default().div_duration_f64(between_calls);
    Duration::from_secs_f64((processes / 4.0).clamp(1.0, 60.0))
}

/// Counts only the waiters with this command's program. Other users of the lock might never leave room.
async fn is_crowded(locks: &Locks, session: &Session<'_>) -> bool {
    let function = Some(acquire::function_name(&session.args.command[0]));
    let queue = locks.inspect(session.path.clone()).await.unwrap_or_default();
    queue.iter().filter(|entry| !entry.is_holder && entry.function == function).count() >= MAX_QUEUED
}

async fn would_replace_record(call: &JobCall, locks: &Locks, session: &Session<'_>) -> bool {
    matches!(locks.admin().job(session.path.clone()).await, Ok(Some(run)) if call.is_later_than(&run))
}

/// Returns between half of `interval` and all of it, so that the standbys do not connect together.
fn jitter(interval: Duration) -> Duration {
    let [random, ..] = RandomState::new().hash_one(0).to_le_bytes();
    interval.mul_f64(0.5 + f64::from(random) / 512.0)
}
