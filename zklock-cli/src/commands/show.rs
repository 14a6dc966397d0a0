//! `zklock show`

use std::process::ExitCode;

use serde_json::json;
use zklock::{__private::typed::shown, Admin, LockStatus};

use super::Context;
use crate::{failure::Failure, output::escape, spelling, table};

/// Show the holders and the waiters of one lock
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The path of the lock, or the hash that `zklock ls` prints in its place
    path: String,
}

pub(super) async fn execute(args: &Args, context: &Context) -> Result<ExitCode, Failure> {
    let lock = find(&context.store.builder()?.admin()?, &args.path).await?;
    context.output.result(&text(&lock), &json!(lock))?;
    Ok(ExitCode::SUCCESS)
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
    let mut text = table::format(std::iter::once(header).chain(rows));
    if lock.blocked_by_transaction {
        text = format!(
            "an open transaction blocks {}; the runbook says how to find it\n{text}",
            escape(&lock.path)
        );
    }
    match lock.waiting.saturating_sub(lock.waiters.len()) {
        0 => text,
        more => format!("{text}\nwaiters that are not shown: {more}"),
    }
}
