//! `zklock run`, which runs a child process under a lock.
//!
//! The command promises that the child's process group is gone before the next holder can start.
//! Three things keep that promise:
//!
//! - `supervisor` returns only when the group is empty, and the lock is released after that.
//! - `supervisor` kills the group as soon as the lock may have been lost (G1, G7).
//! - A watchdog process from `helper` kills the group if this process dies.
//!
//! `group` starts and signals the processes, `signals` catches the signals to forward, and
//! `terminal` lets the child use the terminal.

mod group;
pub(crate) mod helper;
mod signals;
mod supervisor;
mod terminal;

use std::{ffi::OsString, process::ExitCode, time::Duration};

use tokio::time::{Instant, sleep, sleep_until, timeout};
use zklock::{Error, Guard, LockPath, Locks};

use self::{signals::Signals, supervisor::Outcome};
use super::Context;
use crate::{
    duration,
    failure::{Failure, code},
};

const EXIT_CODES: &str = "\
Exit codes:
  75     the lock was not granted in time (see --busy-exit-code)
  123    the lock was lost, and the command was killed
  124    the command exceeded --timeout
  125    zklock failed, for example because it could not connect
  126    the command could not be executed
  127    the command was not found
  128+N  signal N ended the command or the wait for the lock
Any other code is that of the command, or 2 for an invalid command line.";

/// Run a command while holding a lock
///
/// zklock waits for the lock, runs the command without a shell, and returns the command's exit
/// code. The lock is released when the command and all other processes in its process group have
/// exited. If the lock is lost, or if zklock itself is killed, the process group is killed.
#[derive(clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Args {
    /// The path of the lock, such as /jobs/backup
    path: String,
    /// The program to run, and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// Try once, and do not wait if the lock is held
    #[arg(short, long, conflicts_with = "wait")]
    no_wait: bool,
    /// How long to wait for the lock [default: no limit]
    #[arg(short, long, value_name = "DURATION", value_parser = duration::parse)]
    wait: Option<Duration>,
    /// How long the command may run before it gets SIGTERM [default: no limit]
    #[arg(short, long, value_name = "DURATION", value_parser = duration::positive)]
    timeout: Option<Duration>,
    /// Keep the lock for this long even if the command ends earlier
    ///
    /// With --no-wait, this prevents a short scheduled job from running again on a host whose clock
    /// is behind.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    at_least: Option<Duration>,
    /// Take a read lock, which other readers can hold at the same time
    #[arg(long, conflicts_with = "permits")]
    read: bool,
    /// Take one permit of a semaphore that has N permits
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    permits: Option<u32>,
    /// Exit with this code, and print nothing, if the lock is not granted in time
    #[arg(short = 'E', long, value_name = "CODE")]
    busy_exit_code: Option<u8>,
    /// The time between SIGTERM and SIGKILL while the lock is still held
    ///
    /// This applies after --timeout, and to processes that the command leaves behind.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration::parse)]
    kill_after: Duration,
    /// The time between SIGTERM and SIGKILL after the lock is lost
    ///
    /// The next holder may already run during this time, so the default is to send SIGKILL at once.
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = duration::parse)]
    lost_grace: Duration,
    /// How long the lock store waits for a heartbeat before it frees the lock
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration::positive)]
    session_timeout: Duration,
    /// The name of this holder that operators see [default: host:pid]
    #[arg(long, value_name = "NAME")]
    identity: Option<String>,
    /// Fail if the lock tables are missing, instead of creating them
    #[arg(long)]
    no_migrate: bool,
}

pub(super) async fn execute(args: &Args, context: &Context) -> Result<ExitCode, Failure> {
    let path = LockPath::try_from(args.path.as_str())?;
    let mut builder =
        context.store.builder()?.session_timeout(args.session_timeout).migrate(!args.no_migrate);
    if let Some(identity) = &args.identity {
        builder = builder.identity(identity);
    }
    let mut signals = Signals::catch().map_err(Failure::io("install the signal handlers"))?;
    let locks = tokio::select! {
        biased;
        signal = signals.next() => return Ok(signals::exit_code(signal.as_raw()).into()),
        locks = builder.connect() => locks?,
    };
    let result = run_under_lock(&locks, path, args, &mut signals).await;
    // Closing releases the lock. If the store does not respond, it frees the lock by itself after
    // the session timeout, so a longer wait would gain nothing. A signal ends the wait only after a
    // second, because signals often come in pairs, and an unfinished close blocks the next holder.
    let interrupted = async {
        sleep(Duration::from_secs(1)).await;
        signals.next().await
    };
    tokio::select! {
        _ = timeout(args.session_timeout, locks.close()) => {}
        _ = interrupted => {}
    }
    result.map(ExitCode::from)
}

async fn run_under_lock(
    locks: &Locks,
    path: LockPath,
    args: &Args,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    let acquired = tokio::select! {
        biased;
        signal = signals.next() => return Ok(signals::exit_code(signal.as_raw())),
        acquired = acquire(locks, path, args) => acquired,
    };
    let guard = match acquired {
        Ok(guard) => guard,
        Err(error @ Error::Busy { .. }) => {
            return args.busy_exit_code.ok_or_else(|| Failure::from(error).with_code(code::BUSY));
        }
        Err(error) => return Err(error.into()),
    };
    let granted = Instant::now();
    let outcome = supervisor::run(&guard, args, signals).await?;
    if let Some(at_least) = args.at_least
        && !signals.was_asked_to_stop()
    {
        keep_until(&guard, granted + at_least, signals).await;
    }
    let path = guard.path();
    match outcome {
        Outcome::Exited(code) => Ok(code),
        Outcome::Overrun => {
            let message = format!("the command under lock \"{path}\" exceeded --timeout and was stopped");
            Err(Failure::new("overrun", message).with_code(code::OVERRUN))
        }
        Outcome::Lost(reason) => {
            let message =
                format!("lock \"{path}\" was lost ({reason}), so the command may not have finished");
            Err(Failure::new("lost", message).with_code(code::LOST))
        }
    }
}

async fn acquire(locks: &Locks, path: LockPath, args: &Args) -> Result<Guard, Error> {
    let lock = match args.permits {
        Some(permits) => locks.semaphore(path, permits),
        None if args.read => locks.read(path),
        None => locks.mutex(path),
    };
    let wait = if args.no_wait { Some(Duration::ZERO) } else { args.wait };
    // The supervisor enforces `--timeout`. If the lock had a timeout of its own, the library would
    // release the lock while the child is still being stopped.
    lock.timeout(None).wait(wait).function("zklock run").acquire().await
}

/// Keeps the lock until `deadline`, unless the lock is lost or a signal asks this process to stop.
async fn keep_until(guard: &Guard, deadline: Instant, signals: &mut Signals) {
    while !signals.was_asked_to_stop() {
        tokio::select! {
            () = sleep_until(deadline) => return,
            _ = guard.lost() => return,
            _ = signals.next() => {}
        }
    }
}
