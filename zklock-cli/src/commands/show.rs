//! `zklock show`

use std::process::ExitCode;

use serde_json::json;
use zklock::{
    __private::{paths_with_live_holders, typed::shown},
    Admin, Error, JobOutcome, JobRecord, LockStatus,
};

use super::Context;
use crate::{failure::Failure, output::escape, row_security, spelling, table};

/// Show the holders and the waiters of one lock, and the last run of its job
///
/// The list ends after 1000 waiters. A run without a stored outcome is running while its lock has a
/// live holder, and interrupted otherwise.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The path of the lock, or the hash that `zklock ls` prints in its place
    path: String,
}

pub(super) async fn execute(args: &Args, context: &Context) -> Result<ExitCode, Failure> {
    let admin = context.store.builder()?.admin()?;
    let lock = find(&admin, &args.path).await?;
    row_security::check_listing(&context.store).await?;

    let mut text = text(&lock);
    let mut json = json!(lock);
    match last_run(&admin, &args.path).await {
        Ok(Some((record, outcome))) => {
            let age = table::age(record.started);
            let attempt = record.attempt;
            text = format!("{text}\nlast run: started {age} ago, attempt {attempt}, {outcome}");
            json["job"] = json!(record);
            json["job"]["outcome"] = json!(outcome);
        }
        Ok(None) => {}
        // The operator still needs to see the holders.
        Err(error) => tracing::warn!("cannot show the last run of a job on this path: {error}"),
    }

    context.output.result(&text, &json)?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the record of the job on the path `name`, and the word for its outcome.
async fn last_run(admin: &Admin, name: &str) -> Result<Option<(JobRecord, String)>, Error> {
    if name.starts_with("hash:") {
        return Ok(None);
    }
    let Some(record) = admin.job(name).await? else { return Ok(None) };
    if record.outcome != JobOutcome::Started {
        return Ok(Some((record, record.outcome.to_string())));
    }
    // The holders must be read between two equal records. Otherwise a run that has just started or
    // finished would look interrupted.
    let is_interrupted = !has_live_holder(admin, name).await? && admin.job(name).await? == Some(record);
    Ok(Some((record, if is_interrupted { "interrupted" } else { "running" }.to_owned())))
}

pub(super) async fn has_live_holder(admin: &Admin, path: &str) -> Result<bool, Error> {
    let live = paths_with_live_holders(async || Ok(vec![admin.show(path).await?])).await?;
    Ok(!live.is_empty())
}

/// Returns the lock that `name` stands for, which is a path or a hash from `zklock ls`.
pub(super) async fn find(admin: &Admin, name: &str) -> Result<LockStatus, Failure> {
    if !name.starts_with("hash:") {
        spelling::warn_if_different(name);
        return Ok(admin.show(name).await?);
    }

    // The first page has all locks whose paths are unknown, however small its limit is.
    let listed = admin.list("/", None, 1).await?.locks.into_iter().find(|lock| lock.path == name);
    listed.ok_or_else(|| {
        let name = shown(name);
        Failure::new(
            "not_held",
            format!(
                "no lock is listed as {name}. The lock has either been released, or has gained a waiter and \
                 is now listed under its path; run `zklock ls` again"
            ),
        )
    })
}

pub(super) fn text(lock: &LockStatus) -> String {
    if lock.holders.is_empty() && lock.waiting == 0 {
        return format!("{} is free", escape(&lock.path));
    }

    let header = ["STATE", "KIND", "PROCESS", "FUNCTION", "REQUESTED", "ENTRY"].map(str::to_owned);
    let holders = lock.holders.iter().map(|entry| ("holds", entry));
    let rows = holders.chain(lock.waiters.iter().map(|entry| ("waits", entry))).map(|(state, entry)| {
        let [kind, identity, function, age] = table::cells(entry);
        [state.to_owned(), kind, identity, function, age, entry.name.clone()]
    });
    let text = table::format(std::iter::once(header).chain(rows));

    match lock.waiting.saturating_sub(lock.waiters.len()) {
        0 => text,
        more => format!("{text}\nwaiters that are not shown: {more}"),
    }
}
