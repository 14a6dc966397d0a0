//! `--once-per`, which runs the child only if its job has not yet succeeded in this period.
//!
//! The library's `OncePerJob::run` would drop the supervisor when the lock is lost, and leave the child
//! running. This module therefore starts and finishes the run in two steps.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use zklock::{__private::JobRun, Locks};

use super::{
    Args, acquire,
    session::Session,
    signals::Signals,
    standby,
    supervisor::{self, Outcome},
};
use crate::{duration, failure::Failure, logging::NOTICE};

/// The time for storing the outcome after `--timeout` or a signal, unless `--session-timeout` is longer.
const OUTCOME_TIME: Duration = Duration::from_secs(10);

pub(super) async fn run_once_per(
    period: Duration,
    locks: Locks,
    session: &mut Session<'_>,
    signals: &mut Signals,
) -> Result<Outcome, Failure> {
    let Session { path, args, .. } = *session;
    let started = tokio::select! {
        biased;
        signal = signals.next() => return Ok(Outcome::of_signal(signal.as_raw())),
        started = Box::pin(standby::wait(period, locks, session)) => started?,
    };
    let run = match started {
        Ok(Some(run)) => run,
        Ok(None) => {
            tracing::info!(target: NOTICE, "job \"{path}\" has already succeeded in this period");
            return Ok(Outcome::Exited(0));
        }
        Err(error) => return acquire::on_error(error, args),
    };

    let began = Instant::now();
    let result = supervisor::run(run.guard(), args, signals).await;

    // Many programs stop early on SIGTERM and still exit with 0, as a script with a `trap` does.
    if let (Ok(Outcome::Exited(0)), Some(signal)) = (&result, signals.stop_request()) {
        tracing::warn!("job \"{path}\" exited with 0 after a signal to stop, so it counts as interrupted");
        return Ok(Outcome::of_signal(signal.as_raw()));
    }

    match result {
        // As in the library, a run that zklock has stopped stores no outcome and counts as interrupted.
        Ok(Outcome::Overrun(_) | Outcome::Lost(_)) => drop(run),
        _ => finish(run, matches!(result, Ok(Outcome::Exited(0))), began, args, signals).await,
    }
    result
}

/// Stores the outcome. This lock has no timeout of its own, so the library could keep trying for a whole
/// period. `--timeout` and signals end that wait earlier.
async fn finish(run: JobRun, has_succeeded: bool, began: Instant, args: &Args, signals: &mut Signals) {
    let path = run.guard().path().clone();
    let give_up = async {
        while signals.stop_request().is_none() {
            tokio::select! {
                () = sleep(args.timeout.unwrap_or_default().saturating_sub(began.elapsed())) => break,
                _ = signals.next() => {}
            }
        }
        sleep(OUTCOME_TIME.max(args.session_timeout)).await;
    };

    tokio::select! {
        () = run.finish(has_succeeded) => {}
        () = give_up => tracing::warn!(%path, "the outcome of this job could not be stored, so other calls may \
            take the run for an interrupted one"),
    }
}

/// Parses the value of `--once-per`. The library has the same limits, but checks them only after the
/// command has connected.
pub(super) fn parse(text: &str) -> Result<Duration, String> {
    if text.to_lowercase().contains("mo") {
        return Err("months differ in length; let cron start the job once a month, and write 1d".to_owned());
    }

    let period = duration::parse(text)?;
    let supported = Duration::from_secs(1)..=Duration::from_hours(366 * 24);
    if supported.contains(&period) { Ok(period) } else { Err("write a period from 1s to 366d".to_owned()) }
}

/// Refuses options that do not fit together. clap could detect these mistakes, but could not say what
/// to write instead.
pub(super) fn check_options(args: &Args) -> Result<(), Failure> {
    let mistake = match args.once_per {
        None if args.attempts.is_some() => {
            "--attempts limits the starts in each period; add a period, such as --once-per 5m"
        }
        None if args.at_least.is_some_and(|period| !period.is_zero())
            && !args.no_wait
            && args.wait.is_none() =>
        {
            "--at-least needs -n or --wait, because a host that waits repeats the job after the period; add -n \
             to run the job once, or --wait if the hosts should take turns"
        }
        Some(_) if args.at_least.is_some() => {
            "--once-per replaces --at-least; remove --at-least, and also -n and -E so that this host \
             waits for the job's result"
        }
        Some(_) if args.read || args.permits.is_some() => {
            "--once-per needs an exclusive lock; remove --read or --permits"
        }
        Some(_) if args.timeout.is_none() => {
            "--once-per needs --timeout, because a job that hangs would block all later runs; add more \
             time than the job ever takes, such as --timeout 1h"
        }
        _ => return Ok(()),
    };
    Err(Failure::usage(mistake))
}
