//! `zklock break`

use std::process::ExitCode;

use serde_json::json;
use zklock::{__private::typed::shown, LockEntry, LockStatus};

use super::{Context, show};
use crate::{failure::Failure, output, row_security, table};

/// Take a lock away from its holder
///
/// The next waiter gets the lock immediately, and the old holder may keep running until it notices.
/// The fence keeps their transactions apart, but nothing protects their other work. If you can,
/// stop the holder's process instead.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The path of the lock, or the hash that `zklock ls` prints in its place
    path: String,
    /// Break only the holder with this entry, as `zklock show` prints it
    #[arg(long, value_name = "NAME")]
    entry: Option<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn execute(args: &Args, context: &Context) -> Result<ExitCode, Failure> {
    let admin = context.store.builder()?.admin()?;
    let lock = show::find(&admin, &args.path).await?;
    row_security::check_listing(&context.store).await?;
    let holder = choose(&lock, args.entry.as_deref())?;

    let [_, identity, function, _] = table::cells(holder);
    let path = output::escape(&lock.path);
    let owner = output::escape(&format!("{identity} in {function}"));
    if !args.yes {
        output::confirm(&format!(
            "{}\nThe holder may keep running beside the next one. Take {path} away from {owner}?",
            show::text(&lock)
        ))?;
    }

    if !admin.break_lock(holder).await? {
        return Err(not_held(format!("{owner} no longer holds {path}")));
    }

    context
        .output
        .result(&format!("took {path} away from {owner}"), &json!({ "path": lock.path, "broken": holder }))?;
    Ok(ExitCode::SUCCESS)
}

fn choose<'a>(lock: &'a LockStatus, name: Option<&str>) -> Result<&'a LockEntry, Failure> {
    let path = &lock.path;
    match (name, &lock.holders[..]) {
        (Some(name), holders) => {
            let named = holders.iter().find(|holder| holder.name == name);
            named.ok_or_else(|| not_held(format!("{} does not hold {path}", shown(name))))
        }
        (None, []) => Err(not_held(format!("{path} is free"))),
        (None, [holder]) => Ok(holder),
        (None, holders) => Err(Failure::usage(format!(
            "{path} has {} holders; choose one from `zklock show`, and name it with --entry",
            holders.len()
        ))),
    }
}

fn not_held(message: String) -> Failure {
    Failure::new("not_held", message + "; nothing was changed")
}
