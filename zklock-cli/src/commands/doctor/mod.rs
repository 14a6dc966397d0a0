//! `zklock doctor`
//!
//! Each store has a module with its checks, which add their findings to a `report`. The checks only
//! read, and use connections of their own.

mod blocked;
mod fence;
mod mysql;
mod postgres;
mod privileges;
mod redis;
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
/// changes nothing, and exits with 1 if it reports a warning or an error.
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

    let mut report = Report::default();
    let listed = admin.list("/", None, 1).await;
    let is_reachable = !matches!(listed, Err(zklock::Error::Unavailable { .. }));

    let store = &context.store;
    let database = database.as_ref();
    if is_reachable
        && tokio::time::timeout(TIME_LIMIT, check(&mut report, store.url()?, store, database)).await.is_err()
    {
        report.unreachable(format_args!("the checks did not finish within {TIME_LIMIT:?}"));
    }

    if listed.is_ok() && is_zookeeper(store.url()?) {
        zookeeper::check_acls(&mut report, store).await;
    }

    let own = Database::at(store.url()?);
    if listed.is_ok()
        && tokio::time::timeout(
            TIME_LIMIT / 4,
            blocked::check(&mut report, &admin, database.or(own.as_ref())),
        )
        .await
        .is_err()
    {
        report.skipped("blocked-path", "listing all locks took too long");
    }

    let has_reported = |check| report.findings.iter().any(|finding| finding.check == check);
    match listed {
        Ok(_) => report.add(Level::Ok, "list", "the locks can be listed", ""),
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

    report.findings.sort_by_key(|finding| finding.level);
    context.output.result(&text(&report), &json!(report))?;

    let is_healthy = report.findings.iter().all(|finding| finding.level < Level::Warning);
    Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::from(code::FAILED) })
}

async fn check(report: &mut Report, url: &str, store: &Store, database: Option<&Database>) {
    match Database::at(url) {
        Some(Database { dialect: Dialect::Postgres, url }) => postgres::check(report, &url).await,
        Some(Database { dialect: Dialect::Mysql, url }) => mysql::check(report, &url).await,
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
