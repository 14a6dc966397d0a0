//! `zklock ls`

use std::{
    io::{self, IsTerminal},
    process::ExitCode,
    time::Duration,
};

use serde_json::json;
use zklock::{Admin, LockPage};

use super::Context;
use crate::{duration, failure::Failure, output, row_security, spelling, table};

/// List the locks that are held, with their holders
///
/// REQUESTED is when the holder asked for the lock, by the store's clock. For an unfair lock,
/// WAITING counts processes instead of calls, and is always 0 on ZooKeeper. A holder that has died
/// stays in the list until its session is removed.
///
/// On PostgreSQL, a transaction lock on a new path may be listed as a hash, and only if you give no
/// prefix. On MariaDB and MySQL, this command tests every path that was used in the last day, so
/// give it a prefix if there are millions.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// List only the paths that start with this text, which has no wildcards
    #[arg(default_value = "/")]
    prefix: String,
    /// The maximum number of locks to list
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// List all locks
    #[arg(short, long, conflicts_with = "limit")]
    all: bool,
    /// Start at this path, to continue an earlier list
    #[arg(long, value_name = "PATH")]
    from: Option<String>,
    /// List the locks again and again, until interrupted
    #[arg(short, long)]
    watch: bool,
    /// The pause between two lists of --watch
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration::positive, requires = "watch")]
    interval: Duration,
}

pub(super) async fn execute(args: &Args, context: &Context) -> Result<ExitCode, Failure> {
    let admin = context.store.builder()?.admin()?;
    spelling::check_prefix(&args.prefix);

    if !args.watch {
        let page = read(&admin, args).await?;
        row_security::check_listing(&context.store).await?;
        print(&page, context)?;
        return Ok(ExitCode::SUCCESS);
    }

    let mut is_checked = false;
    loop {
        let page = read(&admin, args).await;
        if page.is_ok() && !is_checked {
            row_security::check_listing(&context.store).await?;
            is_checked = true;
        }
        if !context.output.json {
            // Clear a terminal, and separate the lists by an empty line anywhere else.
            output::print(if io::stdout().is_terminal() { b"\x1b[H\x1b[2J" } else { b"\n" })?;
        }

        match page {
            Ok(page) => print(&page, context)?,
            // Keep watching, because an outage is a common reason to watch.
            Err(error @ (zklock::Error::Unavailable { .. } | zklock::Error::Backend { .. })) => {
                context.output.failure(&error.into());
            }
            Err(error) => return Err(error.into()),
        }

        tokio::time::sleep(args.interval).await;
    }
}

/// Joins the store's pages until the limit is reached or no lock is left.
async fn read(admin: &Admin, args: &Args) -> Result<LockPage, zklock::Error> {
    let limit = if args.all { usize::MAX } else { usize::try_from(args.limit).unwrap_or(usize::MAX) };
    let mut joined = admin.list(&args.prefix, args.from.as_deref(), limit).await?;
    while joined.next.is_some() && joined.locks.len() < limit {
        let page = admin.list(&args.prefix, joined.next.as_deref(), limit - joined.locks.len()).await?;
        joined.locks.extend(page.locks);
        joined.unreadable.extend(page.unreadable);
        joined.next = page.next;
    }
    Ok(joined)
}

fn print(page: &LockPage, context: &Context) -> Result<(), Failure> {
    let mut rows = vec![["PATH", "KIND", "HOLDER", "FUNCTION", "REQUESTED", "WAITING"].map(str::to_owned)];
    for lock in &page.locks {
        for holder in &lock.holders {
            let [kind, identity, function, age] = table::cells(holder);
            rows.push([lock.path.clone(), kind, identity, function, age, lock.waiting.to_string()]);
        }
    }

    context.output.result(&table::format(rows), &json!(page))?;
    if context.output.json {
        return Ok(());
    }

    for node in &page.unreadable {
        let node = output::escape(node);
        output::print_error(&format!("zklock: skipped {node}, because the READ permission is missing"));
    }

    if let Some(next) = &page.next {
        let next = shell_word(&output::escape(next));
        output::print_error(&format!(
            "zklock: more locks may follow; add --all, or continue with --from {next}"
        ));
    }
    Ok(())
}

/// Quotes `text` if a shell would otherwise split or expand it.
fn shell_word(text: &str) -> String {
    if text.chars().all(|c| c.is_ascii_alphanumeric() || "/-_.:@+=,%".contains(c)) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
