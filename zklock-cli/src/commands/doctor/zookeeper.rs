//! The checks for ZooKeeper. They use the servers' four-letter commands, which need no session.

use std::collections::BTreeSet;

use zklock::__private::ask_zookeeper;

use super::report::{Level, Report};

pub(super) async fn check(report: &mut Report, url: &str) {
    let (states, settings) = match tokio::try_join!(ask_zookeeper(url, "srvr"), ask_zookeeper(url, "conf")) {
        Ok(answers) => answers,
        Err(error) => return report.unreachable(error),
    };
    let (mut modes, mut timeouts) = (Vec::new(), BTreeSet::new());
    for ((server, state), (_, settings)) in states.into_iter().zip(settings) {
        match state {
            Ok(answer) => modes.extend(check_server(report, &server, &answer)),
            Err(error) => {
                let advice = "Start that server, correct the address, or remove the server from it.";
                report.add(Level::Warning, "connection", error, advice);
                continue;
            }
        }
        // Most servers do not allow the command `conf`, and then return none of these fields.
        let settings = settings.unwrap_or_default();
        let limits =
            ["tickTime=", "minSessionTimeout=", "maxSessionTimeout="].map(|name| field(&settings, name));
        if let [Some(tick), Some(min), Some(max)] = limits {
            timeouts.insert([tick, min, max].map(str::to_owned));
        }
    }
    if modes.len() > 1 && modes.iter().any(|mode| mode == "standalone")
        || modes.iter().filter(|mode| *mode == "leader").count() > 1
    {
        report.add(
            Level::Error,
            "second-tables",
            "the servers in the address do not form one ensemble",
            "Each ensemble has separate locks. List only the servers of one ensemble.",
        );
    }
    if timeouts.len() > 1 {
        report.add(
            Level::Warning,
            "session-timeouts",
            "the servers differ in tickTime, minSessionTimeout or maxSessionTimeout",
            "A server with a lower limit can expire a session whose locks still count as held. Use the same values \
             on all servers.",
        );
    }
}

/// Checks the answer to `srvr`, and returns the server's role in its ensemble.
fn check_server(report: &mut Report, server: &str, answer: &str) -> Option<String> {
    let Some(version) = field(answer, "Zookeeper version: ") else {
        report.skipped("version", format_args!("{server} answered: {}", answer.trim()));
        return None;
    };
    let version = version.split(['-', ',']).next().unwrap_or(version);
    let mode = field(answer, "Mode: ").unwrap_or("unknown");
    report.add(Level::Ok, "version", format_args!("ZooKeeper {version} at {server}, {mode}"), "");
    if super::major_and_minor(version).is_some_and(|version| version < (3, 6)) {
        report.add(Level::Error, "version", "zklock needs ZooKeeper 3.6 or newer", "Upgrade the server.");
    }
    Some(mode.to_owned())
}

fn field<'a>(answer: &'a str, label: &str) -> Option<&'a str> {
    answer.lines().find_map(|line| line.strip_prefix(label))
}
