//! `zklock run`, which runs a child process under a lock.
//!
//! The command promises that the job is gone before the next holder can start. The job is the child
//! with all its descendants, except for the daemons of a child that exits by itself. Three things
//! keep that promise:
//!
//! - `supervisor` returns only when the job is gone, and the lock is released after that.
//! - `supervisor` kills the job as soon as the lock may have been lost (G1, G7).
//! - `watchdog` is a second process, which kills the job if this process dies.
//!
//! `session` connects, `acquire` waits for the lock, `group` starts and signals the job, `processes`
//! finds its descendants, `signals` catches the signals to forward, and `terminal` lets the job use
//! the terminal. `script` explains why a script could not start. `period` implements `--once-per`,
//! and `standby` its wait.

mod acquire;
mod group;
pub(crate) mod helper;
mod period;
mod processes;
mod script;
mod session;
mod signals;
mod standby;
mod supervisor;
mod terminal;
mod watchdog;

use std::{ffi::OsString, process::ExitCode, time::Duration};

use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until};
use zklock::{Guard, Lock, LockPath, Locks};

use self::{session::Session, signals::Signals, supervisor::Outcome};
use super::Context;
use crate::{
    duration,
    failure::{Failure, code},
    logging, spelling,
    store::Store,
};

const FURTHER_HELP: &str = "\
Examples:
  Wait for the lock, and then run a script:
    zklock run /jobs/backup -- ./backup.sh
  Run a pipeline, and give up if the lock is not free within five minutes:
    zklock run /jobs/backup --wait 5m -- sh -c 'pg_dump shop | gzip > shop.gz'
  Run a job on only one of several hosts that have the same crontab:
    zklock run /jobs/report --once-per 5m --timeout 4m -- ./report
  Run at most three exports at a time:
    zklock run /jobs/export --permits 3 -- ./export

Environment of the command:
  ZKLOCK_PATH          the path of the lock
  ZKLOCK_TOKEN         the fencing token
  ZKLOCK_ENSEMBLE      the id of the lock store that issued the token
  ZKLOCK_PERIOD_START  with --once-per, the start of the period, in seconds since 1970
The command also inherits ZKLOCK_URL and ZKLOCK_ZOOKEEPER_AUTH, unless `env -u` removes them.

Signals:
  zklock forwards SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGALRM and SIGWINCH to
  the command's process group. While zklock waits for the lock, all but SIGWINCH make it exit.
  The first four also end --at-least early. With --once-per, they make the run count as
  interrupted, even if the command then exits with 0. Ctrl-Z has no lasting effect.

  Once the command has prompted on the terminal, only the command receives Ctrl-C. It should
  then die of SIGINT, or the calling script continues.

With --once-per:
  A run may start late, so take its day from `date -u -d @$ZKLOCK_PERIOD_START +%F`. For a
  period below a day, omit -u to get the local day. If cron calls the job many times in each
  period, pass -n, so that waiting commands do not fill the server.

systemd and Kubernetes:
  Give a timer AccuracySec=1s, or hosts may start in different periods. Give its service
  KillMode=mixed, so that only zklock gets SIGTERM, and use User= instead of su.

  In a CronJob, make zklock the container's command, so that it receives SIGTERM. Set
  `backoffLimit: 0`, `restartPolicy: Never`, and a terminationGracePeriodSeconds above --linger
  plus --kill-after, such as 60. Raise --connect-timeout if a database proxy starts beside the job.

Coming from flock:
  -n and -E are the same, but a busy lock gives 75. -s becomes --read, -c becomes `-- sh -c`, and
  `-w 30` becomes `-w 30s`. zklock's --timeout limits the command, and not the wait.

  Background processes keep the lock only for --linger, and are then stopped, so start a daemon
  with setsid. timeout(1) leaves the process group, so a script that runs `timeout 1h worker &`
  must end with `wait`.

Exit codes:
  0      the command succeeded, or with --once-per had already succeeded in this period
  75     the lock was not granted in time (see --busy-exit-code)
  122    with --once-per, earlier runs have used up this period's attempts without success
  123    the lock was lost, and the command was killed
  124    the command exceeded --timeout, or with --once-per its leftover processes were stopped
  125    zklock failed, for example because it could not connect
  126    the command could not be executed
  127    the command was not found
  128+N  signal N ended the command or the wait for the lock
Any other code is that of the command, or 2 for an invalid command line.";

/// Run a command while holding a lock
///
/// zklock waits for the lock, runs the command without a shell, and returns the command's exit
/// code. The lock is released when the command and all other processes in its process group have
/// exited. If the lock is lost, or if zklock itself is killed, the command and its
/// descendants are killed. A command that calls `zklock run` with its own path waits for itself.
/// On Linux, zklock needs /proc.
#[derive(clap::Args)]
#[command(after_long_help = FURTHER_HELP)]
pub(crate) struct Args {
    /// The path of the lock, such as /jobs/backup
    path: String,
    /// The program to run, and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// Try once, and do not wait if the lock is held
    #[arg(short, long, conflicts_with = "wait")]
    no_wait: bool,
    /// How long to wait for the lock [default: no limit, or --once-per plus --timeout per attempt]
    #[arg(short, long, value_name = "DURATION", value_parser = duration::parse)]
    wait: Option<Duration>,
    /// How long the command may run before it gets SIGTERM [default: no limit]
    #[arg(short, long, value_name = "DURATION", value_parser = duration::positive)]
    timeout: Option<Duration>,
    /// Run the command on only one host in each period of this length; needs --timeout
    ///
    /// The periods are counted from 1970 in UTC, by the lock store's clock. The other hosts wait for
    /// the result, and exit with 0 if the command has succeeded. zklock does not schedule the command.
    /// The period can be from 1s to 366d. If the store is down at the start, zklock gives up after
    /// --connect-timeout, so raise that limit for a rare job.
    #[arg(long, value_name = "DURATION", value_parser = period::parse)]
    once_per: Option<Duration>,
    /// How often all hosts together may start the command in one period [default: 1]
    ///
    /// Each `zklock run` starts the command at most once, so a further attempt needs another host or
    /// a later call. A command that cannot be started also uses up an attempt.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=99))]
    attempts: Option<u32>,
    /// Keep the lock for this long even if the command ends earlier
    ///
    /// With --no-wait, this prevents a short scheduled job from running again on a host whose clock
    /// is behind. It needs --no-wait or --wait. Prefer --once-per, which also works if the holder stops
    /// or crashes.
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
    /// How long processes that the command leaves behind may run before they get SIGTERM
    ///
    /// The lock stays held during this time, so that a filter such as `> >(gzip > file)` can finish.
    /// zklock neither waits for nor stops a daemon that has left the command's process group.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration::parse)]
    linger: Duration,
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
    period::check_options(args)?;
    let path = LockPath::try_from(args.path.as_str())?;
    spelling::note_if_different(&args.path);

    match connect_and_run(&path, args, &context.store).await? {
        Outcome::Exited(code::NOT_FOUND) => {
            script::warn_about_interpreter(&args.command[0]);
            Ok(code::NOT_FOUND.into())
        }
        Outcome::Exited(code) => Ok(code.into()),
        // A shell continues its script after Ctrl-C unless the running command dies of the signal.
        Outcome::Interrupted { is_from_lent_terminal } => {
            logging::flush();
            helper::die_of_sigint(is_from_lent_terminal);
            Ok(signals::exit_code(Signal::INT.as_raw()).into())
        }
        Outcome::Overrun(flag) => {
            let message = format!("the command under lock \"{path}\" exceeded {flag} and was stopped");
            Err(Failure::new("overrun", message).with_code(code::OVERRUN))
        }
        Outcome::Lost(reason) => {
            let message =
                format!("lock \"{path}\" was lost ({reason}), so the command may not have finished");
            Err(Failure::new("lost", message).with_code(code::LOST))
        }
    }
}

async fn connect_and_run(path: &LockPath, args: &Args, store: &Store) -> Result<Outcome, Failure> {
    let mut signals = Signals::catch().map_err(Failure::io("install the signal handlers"))?;
    let mut session = Session::new(path, args, store);
    let locks = tokio::select! {
        biased;
        signal = signals.next() => return Ok(Outcome::of_signal(signal.as_raw())),
        locks = session.connect() => locks?,
    };

    let result = match args.once_per {
        Some(period) => period::run_once_per(period, locks, &mut session, &mut signals).await,
        None => run_under_lock(&locks, path, args, store, &mut signals).await,
    };

    // A signal ends the wait only after a second, because signals often come in pairs, and an
    // unfinished close blocks the next holder.
    let interrupted = async {
        sleep(Duration::from_secs(1)).await;
        signals.next().await
    };
    tokio::select! {
        () = session.close() => {}
        _ = interrupted => {}
    }
    result
}

async fn run_under_lock(
    locks: &Locks,
    path: &LockPath,
    args: &Args,
    store: &Store,
    signals: &mut Signals,
) -> Result<Outcome, Failure> {
    let acquired = tokio::select! {
        biased;
        signal = signals.next() => return Ok(Outcome::of_signal(signal.as_raw())),
        acquired = acquire::acquire(locks, path, args, store, acquire::wait(args), Lock::acquire) => acquired,
    };
    let guard = match acquired {
        Ok(guard) => guard,
        Err(error) => return acquire::on_error(error, args),
    };

    let granted = Instant::now();
    let outcome = supervisor::run(&guard, args, signals).await?;

    if let Some(at_least) = args.at_least
        && signals.stop_request().is_none()
        && !matches!(outcome, Outcome::Interrupted { is_from_lent_terminal: true })
    {
        keep_until(&guard, granted + at_least, signals).await;
        if signals.stop_request() == Some(Signal::INT) && matches!(outcome, Outcome::Exited(_)) {
            return Ok(Outcome::Interrupted { is_from_lent_terminal: false });
        }
    }
    Ok(outcome)
}

/// Keeps the lock until `deadline`, unless the lock is lost or a signal asks this process to stop.
async fn keep_until(guard: &Guard, deadline: Instant, signals: &mut Signals) {
    while signals.stop_request().is_none() {
        tokio::select! {
            () = sleep_until(deadline) => return,
            _ = guard.lost() => return,
            _ = signals.next() => {}
        }
    }
}
