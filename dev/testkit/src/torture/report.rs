//! Prints the progress and the results of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::calls::Nesting;
use super::event::{Event, Outcome, What};
use super::history::{History, Increment, Violation};
use super::log::Follower;
use super::paths::CROWDED;
use super::record::Record;
use crate::error::Error;

pub(super) async fn report_each_minute(record: &Record, logs: &Path) -> Result<(), Error> {
    const MINUTE: Duration = Duration::from_mins(1);

    let mut follower = Follower::default();
    let mut known = Vec::new();
    while record.remaining() > MINUTE {
        tokio::time::sleep(MINUTE).await;
        let found = logs_in(logs).map_err(Error::io("looking for logs"))?;
        for log in found.into_iter().filter(|log| !known.contains(log)).collect::<Vec<_>>() {
            known.push(log.clone());
            follower.add(log);
        }
        follower.catch_up().map_err(Error::io("reading the logs"))?;
        println!("{}", summary(&follower.events, 0, record));
    }
    Ok(())
}

fn logs_in(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    let files = fs::read_dir(folder)?.map(|file| file.map(|file| file.path()));
    let files: Vec<_> = files.collect::<Result<_, _>>()?;
    Ok(files.into_iter().filter(|file| file.extension().is_some_and(|end| end == "jsonl")).collect())
}

/// Formats the numbers of grants, commits, outcomes and faults.
pub(super) fn summary(events: &[Event], increments: usize, record: &Record) -> String {
    let mut outcomes: BTreeMap<Outcome, usize> = BTreeMap::new();
    let mut granted: BTreeSet<&str> = BTreeSet::new();
    let mut crowd = Vec::new();
    let mut crowded = BTreeSet::new();
    for Event { at, op, what } in events {
        match what {
            What::Asked { path, .. } if path == CROWDED.0 => drop(crowded.insert(op.as_str())),
            What::Granted { .. } => {
                granted.insert(op);
                crowd.push((*at, op.as_str()));
            }
            What::End { outcome, .. } => *outcomes.entry(*outcome).or_default() += 1,
            _ => {}
        }
    }
    let left = events.iter().filter(|event| event.what == What::Leaving);
    let waiting = left.filter(|event| !granted.contains(event.op.as_str())).count();
    crowd.retain(|(_, op)| crowded.contains(op));
    crowd.sort_unstable();
    let process = |(_, op): &(u64, &str)| op.split_once('-').map(|(process, _)| process.to_owned());
    let within = crowd.windows(2).filter(|pair| process(&pair[0]) == process(&pair[1])).count();

    let mut text = format!("grants {}", granted.len());
    if increments > 0 {
        let _ = write!(text, ", commits {increments}");
    }
    let _ = write!(text, ", grants on {} {} ({within} handed over within a process)", CROWDED.0, crowd.len());
    let transfers = granted.iter().filter(|op| op.ends_with('b')).count();
    let _ = write!(text, ", grants of two accounts {transfers}");
    for (label, nesting) in [
        ("nested calls", Nesting::Joined),
        ("until_commit", Nesting::UntilCommit),
        ("joined calls without an outer lock", Nesting::JoinedAlone),
    ] {
        let count = granted.iter().filter(|op| op.ends_with(nesting.suffix())).count();
        let _ = write!(text, ", grants to {label} {count}");
    }
    let _ = write!(text, ", cancelled before the grant {waiting}");
    let _ = write!(text, "\n  outcomes:");
    for (outcome, count) in outcomes {
        let _ = write!(text, " {outcome:?} {count}");
    }
    let _ = write!(text, "\n  faults:");
    for (fault, count) in record.counts() {
        let _ = write!(text, " {fault} {count}");
    }
    for (what, count) in record.notes() {
        let _ = write!(text, "; {what} {count}");
    }
    text
}

pub(super) fn print_violations(violations: &[Violation], seed: u64) {
    const MOST: usize = 20;

    let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
    for violation in violations {
        *kinds.entry(violation.name()).or_default() += 1;
    }
    for violation in violations.iter().take(MOST) {
        println!("VIOLATION {violation}");
    }
    let kinds: Vec<_> = kinds.into_iter().map(|(kind, count)| format!("{kind} {count}")).collect();
    let kinds = if kinds.is_empty() { "none".to_owned() } else { kinds.join(", ") };
    println!("seed {seed}, violations: {kinds}");
}

/// Writes the faults and the committed increments to files next to the logs.
pub(super) fn save_history(logs: &Path, history: &History) -> std::io::Result<()> {
    let mut text = String::new();
    for fault in &history.faults {
        let _ = writeln!(text, "{} {} {} {:?}", fault.begin, fault.end, fault.fault, fault.excuse);
    }
    fs::write(logs.join("faults.txt"), text)?;
    let mut text = String::new();
    for Increment { path, value, token, op } in &history.increments {
        let _ = writeln!(text, "{path} {value} {token} {op}");
    }
    fs::write(logs.join("increments.txt"), text)
}
