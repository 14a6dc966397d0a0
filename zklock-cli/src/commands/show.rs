//! `zklock show`

use std::process::ExitCode;

use serde_json::json;
use zklock::LockStatus;

use super::Context;
use crate::{failure::Failure, output::escape, table};

/// Show the holders and the waiters of one lock
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The path of the lock
    path: String,
}

pub(super) async fn execute(args: &Args, context: &Context) -> Result<ExitCode, Failure> {
    let lock = context.store.builder()?.admin()?.show(&args.path).await?;
    context.output.result(&text(&lock), &json!(lock))?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn text(lock: &LockStatus) -> String {
    if lock.holders.is_empty() && lock.waiting == 0 {
        return format!("{} is free", escape(&lock.path));
    }
    let header = ["STATE", "KIND", "PROCESS", "FUNCTION", "AGE", "ENTRY"].map(str::to_owned);
    let holders = lock.holders.iter().map(|entry| ("holds", entry));
    let rows = holders.chain(lock.waiters.iter().map(|entry| ("waits", entry))).map(|(state, entry)| {
        let [kind, identity, function, age] = table::cells(entry);
        [state.to_owned(), kind, identity, function, age, entry.name.clone()]
    });
    let text = table::format(std::iter::once(header).chain(rows));
    match lock.waiting - lock.waiters.len() {
        0 => text,
        more => format!("{text}\nwaiters that are not shown: {more}"),
    }
}
