//! `zklock jobs`, which lists the records of jobs or resets one.

mod list;
mod reset;

use std::process::ExitCode;

use super::Context;
use crate::failure::Failure;

/// List the last run of each scheduled job, or reset a job so that it runs again
///
/// The list has every job that has started or that a service has scheduled. The outcome is running,
/// succeeded, failed, interrupted, reset, damaged, or scheduled before the first run. A failed job
/// does not change the exit code. Attempt 99 of a transactional job means that the run may have
/// committed a part of its work, and is not repeated.
/// The list does not show when a job last succeeded, so it cannot replace an alert.
///
/// On ZooKeeper, the list omits the nodes that the login may not read. With --json, the field
/// `unreadable` names those nodes, so a script should check that this field is missing.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// List only the paths that start with this text
    #[arg(default_value = "/")]
    prefix: String,
    /// Forget the last run of the job with exactly this path, unless the job is running
    ///
    /// The next call then runs the job, even if it has already succeeded in this period. Only a
    /// transactional job never repeats a period that it has committed. A service that schedules the
    /// job makes that call within two minutes. A reset takes the job's lock, so it
    /// needs a service's privileges.
    #[arg(long, value_name = "PATH", conflicts_with = "prefix")]
    reset: Option<String>,
    /// Do not ask for confirmation of --reset
    #[arg(short, long, requires = "reset", conflicts_with = "prefix")]
    yes: bool,
}

pub(super) async fn execute(args: &Args, context: &Context) -> Result<ExitCode, Failure> {
    match &args.reset {
        Some(path) => reset::execute(path, args.yes, context).await?,
        None => list::execute(&args.prefix, context).await?,
    }
    Ok(ExitCode::SUCCESS)
}
