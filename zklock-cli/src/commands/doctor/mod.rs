//! `zklock doctor`
//!
//! Each store has a module with its checks, which add their findings to a `report`. The checks only
//! read, and use connections of their own.

mod fence;
mod fence_owners;
mod locked_tables;
mod mysql;
mod once_records;
mod postgres;
mod privileges;
mod redis;
mod replication;
mod report;
mod sql;
mod sqlite;
mod triggers;
mod zookeeper;

use std::{fmt::Write, process::ExitCode, time::Duration};

use serde_json::json;

use self::report::{Level, Report};
use super::Context;
use crate::{
    failure::{Failure, code},
    output::escape,
    store::{Database, Dialect, Store},
};

/// The time limit for the checks of one store, which includes watching the heartbeats.
const TIME_LIMIT: Duration = Duration::from_mins(1);

/// Check the lock store for dangerous settings and leftovers
///
/// Run this command with the same address as your services, so that it checks their rights. It
/// changes nothing, and exits with 1 if it reports a warning or an error. Read the notes too. They
/// do not change the exit code, because zklock cannot know whether they matter to your service.
///
/// The checks find servers that are unreachable, too old or not the primary, commits that wait for
/// a standby, missing or locked tables, missing privileges, and settings that lose locks or slow
/// calls down. They also find a fence table of another lock store, second sets of tables, other
/// roles that can use the tables, backups that cannot read them, and the leftovers of dead processes
/// and restores.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The address of the database that has the fence table [default: the lock store]
    ///
    /// Pass it if your services keep their locks and their data in different places.
    #[arg(long, value_name = "URL", env = "ZKLOCK_DATABASE_URL", hide_env_values = true)]
    database: Option<String>,
}

pub(super) async fn execute(args: &Args, context: &Context) -> Result<ExitCode, Failure> {
    let admin = context.store.builder()?.admin()?;
    let database =
        args.database.as_deref().filter(|url| !url.is_empty()).map(Database::of_fence_table).transpose()?;

    let store = &context.store;
    let url = store.url()?;
    let own = Database::at(url);
    let target = Target { store, url, own: own.as_ref(), database: database.as_ref() };

    // The listing and most checks would wait for a locked table, and then blame the connection.
    let mut report = Report::default();
    let listing = async { Ok(admin.list("/", None, 1).await.map(drop)) };
    match tokio::try_join!(listing, locked_tables::check([target.own, target.database])) {
        Ok((listed, ())) => check_all(&mut report, target, listed).await,
        Err(locked) => locked.add_to(&mut report),
    }
    replication::check(&mut report, target.own, target.database).await;

    report.findings.sort_by_key(|finding| finding.level);
    context.output.result(&text(&report), &json!(report))?;

    let is_healthy = report.findings.iter().all(|finding| finding.level < Level::Warning);
    Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::from(code::FAILED) })
}

/// The servers that the command checks.
#[derive(Clone, Copy)]
struct Target<'a> {
    store: &'a Store,
    url: &'a str,
    /// The lock store, if it is an SQL database.
    own: Option<&'a Database>,
    /// The value of `--database`.
    database: Option<&'a Database>,
}

/// Runs the checks that are possible after a listing of the locks with the result `listed`.
async fn check_all(report: &mut Report, target: Target<'_>, listed: Result<(), zklock::Error>) {
    let Target { store, url, own, database } = target;
    let is_reachable = !matches!(listed, Err(zklock::Error::Unavailable { .. }));
    if is_reachable && tokio::time::timeout(TIME_LIMIT, check(report, url, store, database)).await.is_err() {
        // A dump may have begun after the first check for locked tables.
        match locked_tables::check([own, database]).await {
            Ok(()) => report.unreachable(format_args!("the checks did not finish within {TIME_LIMIT:?}")),
            Err(locked) => return locked.add_to(report),
        }
    }

    if listed.is_ok() && is_zookeeper(url) {
        zookeeper::check_acls(report, store).await;
    }

    let has_reported = |check| report.findings.iter().any(|finding| finding.check == check);
    match listed {
        Ok(()) => report.add(Level::Ok, "list", "the locks can be listed", ""),
        Err(error) if !is_reachable => report.unreachable(error),
        Err(_) if has_reported("tables") || has_reported("connection") => {}
        Err(error) => {
            // If the ACLs permit locks only further down, a service needs no right to read the chroot.
            let is_restricted = matches!(error, zklock::Error::Refused { .. })
                && report
                    .findings
                    .iter()
                    .any(|finding| finding.check == "lock" && finding.level == Level::Note);
            let level = if is_restricted { Level::Note } else { Level::Warning };
            report.add(level, "list", format_args!("the locks cannot be listed: {error}"), "");
        }
    }
}

async fn check(report: &mut Report, url: &str, store: &Store, database: Option<&Database>) {
    match Database::at(url) {
        Some(own @ Database { dialect: Dialect::Postgres, .. }) => postgres::check(report, &own).await,
        Some(own @ Database { dialect: Dialect::Mysql, .. }) => mysql::check(report, &own).await,
        Some(Database { dialect: Dialect::Sqlite, url }) => sqlite::check(report, &url).await,
        None if is_zookeeper(url) => zookeeper::check(report, url, store).await,
        None => redis::check(report, url).await,
    }

    if let Some(Database { dialect: Dialect::Sqlite, url }) = database
        && let Err(error) = sqlite::check_data_reader(url)
    {
        return report.skipped("foreign-fence", error);
    }
    fence::check(report, store, database).await;

    if let Some(data) = database.or(Database::at(url).as_ref()) {
        triggers::check(report, data).await;
        once_records::check(report, data).await;
    }
}

fn is_zookeeper(url: &str) -> bool {
    url.starts_with(['z', 'Z'])
}

fn text(report: &Report) -> String {
    let mut text = String::new();
    for finding in &report.findings {
        let level = format!("{:?}", finding.level).to_lowercase();
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "{level:8} {}: {}", finding.check, escape(&finding.message));
        for line in finding.advice.lines() {
            let _ = writeln!(text, "{:8} {}", "", escape(line));
        }
    }
    text.trim_end().to_owned()
}

/// Parses the first two numbers of a version such as `10.11.6-MariaDB`.
fn major_and_minor(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split(|character: char| !character.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}
