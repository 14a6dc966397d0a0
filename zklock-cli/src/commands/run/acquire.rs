//! Waits for the lock, and tells the user about a wait.

use std::{ffi::OsStr, future::pending, time::Duration};

use tokio::time::sleep;
use zklock::{Error, Lock, LockPath, Locks};

use super::{Args, supervisor::Outcome};
use crate::{
    failure::{Failure, code},
    logging::NOTICE,
    store::Store,
    table, usage,
};

/// How long a wait must last before zklock looks up the holder.
const NOTICE_AFTER: Duration = Duration::from_millis(500);

/// The number of characters of the program's name that operators see.
const LONGEST_PROGRAM: usize = 80;

/// Builds the lock that `args` describe, and acquires it with `take`.
pub(super) async fn acquire<T>(
    locks: &Locks,
    path: &LockPath,
    args: &Args,
    store: &Store,
    wait: Option<Duration>,
    take: impl AsyncFn(Lock) -> Result<T, Error>,
) -> Result<T, Error> {
    let function = &*function_name(&args.command[0]).leak();
    let attempt = async || {
        let lock = match args.permits {
            Some(permits) => locks.semaphore(path.clone(), permits),
            None if args.read => locks.read(path.clone()),
            None => locks.mutex(path.clone()),
        };
        // The supervisor enforces `--timeout`. If the lock had a timeout of its own, the library
        // would release the lock while the child is still being stopped.
        take(lock.timeout(None).wait(wait).function(function)).await
    };

    if wait == Some(Duration::ZERO) {
        // A single attempt fails if the store does not reply within a second. That says nothing
        // about the lock, so it must not make a scheduled job skip its turn.
        return store.retry(async |_| attempt().await).await;
    }

    let notice = async {
        report_wait(locks, path).await;
        pending().await
    };
    tokio::select! {
        biased;
        acquired = attempt() => acquired,
        never = notice => never,
    }
}

/// Returns how long the command waits for its lock, or `None` if there is no limit.
pub(super) fn wait(args: &Args) -> Option<Duration> {
    let all_attempts = args.timeout.map(|timeout| timeout * args.attempts.unwrap_or(1));
    let default_wait = args.once_per.zip(all_attempts).map(|(period, time)| period + time);
    if args.no_wait { Some(Duration::ZERO) } else { args.wait.or(default_wait) }
}

/// Chooses the exit code for an error of `acquire`.
pub(super) fn on_error(error: Error, args: &Args) -> Result<Outcome, Failure> {
    match error {
        Error::Busy { .. } => {
            let error = zklock::__private::explain_period(error, args.at_least);
            let outcome = args.busy_exit_code.map(Outcome::Exited);
            outcome.ok_or_else(|| Failure::from(error).with_code(code::BUSY))
        }
        Error::JobFailed { .. } => Err(Failure::from(error).with_code(code::JOB_FAILED)),
        _ => Err(error.into()),
    }
}

/// Returns the text that `zklock ls` shows in place of a function's name. It omits the arguments,
/// which may contain secrets. It is short and in ASCII, so that every database can store it.
pub(super) fn function_name(program: &OsStr) -> String {
    let bytes = usage::shown_program(program).into_bytes();
    let end = &bytes[bytes.len().saturating_sub(LONGEST_PROGRAM)..];
    let printable =
        end.iter().map(|&byte| if (b' '..=b'~').contains(&byte) { char::from(byte) } else { '?' });
    format!("zklock run {}", printable.collect::<String>())
}

/// Logs once who holds the lock, if notices are shown at all.
async fn report_wait(locks: &Locks, path: &LockPath) {
    if !tracing::enabled!(target: NOTICE, tracing::Level::INFO) {
        return;
    }

    let holders = loop {
        sleep(NOTICE_AFTER).await;
        match locks.admin().show(path.clone()).await {
            // The store has not yet stored this process's request, or has just granted it.
            Ok(lock) if lock.waiting == 0 => {}
            Ok(lock) => break lock.holders,
            Err(error) => return tracing::info!(target: NOTICE, "waiting for lock \"{path}\" ({error})"),
        }
    };

    let held_by = holders.first().map_or_else(String::new, |holder| {
        let [_, identity, function, age] = table::cells(holder);
        let others =
            if holders.len() > 1 { format!(" and {} more", holders.len() - 1) } else { String::new() };
        format!(", which is held by {identity} ({function}, requested {age}){others}")
    });
    tracing::info!(target: NOTICE, "waiting for lock \"{path}\"{held_by}");
}
