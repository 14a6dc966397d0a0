//! The checks for ZooKeeper. Most use the servers' four-letter commands, which need no session.

use std::{collections::BTreeSet, time::Duration};

use zklock::__private::{ask_zookeeper, zookeeper_acl_differences, zookeeper_dry_run};

use super::report::{Level, Report};
use crate::store::Store;

pub(super) async fn check(report: &mut Report, url: &str, store: &Store) {
    let (states, settings) = match tokio::try_join!(ask_zookeeper(url, "srvr"), ask_zookeeper(url, "conf")) {
        Ok(answers) => answers,
        Err(error) => return report.unreachable(error),
    };

    let mut modes = Vec::new();
    let mut timeouts = BTreeSet::new();
    let mut member_settings = None;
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
            member_settings = Some(settings);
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

    if modes.iter().any(|mode| mode != "standalone") {
        note_election(report, &member_settings.unwrap_or_default());
    }

    let Ok(builder) = store.builder() else { return };
    match zookeeper_dry_run(&builder).await {
        Ok(None) => report.add(Level::Ok, "lock", "a lock can be taken", ""),
        Ok(Some(refusal)) => report.add(
            Level::Note,
            "lock",
            format_args!("a trial lock failed: {refusal}"),
            "Ignore this if your services use another login, or have the permission on their own paths.",
        ),
        Err(error @ zklock::Error::Refused { .. }) => report.add(
            Level::Error,
            "lock",
            format_args!("no lock can be taken: {error}"),
            "Change the ACL, or run this command with the credentials of your services.",
        ),
        Err(error) => report.add(Level::Warning, "lock", format_args!("a trial lock failed: {error}"), ""),
    }
}

/// Reports the nodes whose ACL differs from that of the chroot. These findings are only notes, because
/// locks work and the difference may be intended.
pub(super) async fn check_acls(report: &mut Report, store: &Store) {
    const ADVICE: &str = "Unless that is intended, restart every service and command without acl=open or \
                          acl=creator, and then run `setAcl -R` on the chroot in zkCli.sh. That needs \
                          a login that these nodes still admit, so after a change of password, log in with both.";

    let Ok(builder) = store.builder() else { return };
    match tokio::time::timeout(super::TIME_LIMIT / 4, zookeeper_acl_differences(&builder)).await {
        Ok(Ok(differences)) if differences.is_empty() => {}
        Ok(Ok(differences)) => report.add(Level::Note, "acl", differences.join("; "), ADVICE),
        Ok(Err(error)) => report.skipped("acl", error),
        Err(_) => report.skipped("acl", "reading the ACLs took too long"),
    }
}

/// Names the `session_timeout` with which locks survive a leader that goes silent. `settings` is a
/// server's answer to `conf`, or is empty.
fn note_election(report: &mut Report, settings: &str) {
    let number = |name| field(settings, name)?.parse::<u32>().ok().map(u64::from);
    let (silence, basis) = match (number("tickTime="), number("syncLimit=")) {
        (Some(tick), Some(ticks)) => (Duration::from_millis(tick * ticks), "tickTime * syncLimit"),
        _ => (Duration::from_secs(10), "assuming ZooKeeper's sample settings"),
    };
    // Locks survive an outage of half the timeout. The rest allows for the election and the reconnect.
    let needed = (3 * silence).max(2 * (silence + Duration::from_secs(3)));
    let message = format!(
        "replacing a silent leader takes {silence:?} ({basis}), which locks survive with a `session_timeout` of \
         {needed:?}"
    );
    let is_capped = number("maxSessionTimeout=").is_some_and(|max| Duration::from_millis(max) < needed);
    let advice =
        if is_capped { "The servers allow less. Raise maxSessionTimeout, or lower syncLimit." } else { "" };
    report.add(Level::Note, "election", message, advice);
}

/// Reports a restored ensemble. `token` is the highest token of this ensemble in the fence table, in
/// hexadecimal. It starts with a transaction id, which the servers must already have reached.
pub(super) async fn check_restore(report: &mut Report, url: &str, token: &str) {
    let parse = |digits: &str| u64::from_str_radix(digits, 16).ok();
    let Some(written) = token.get(..16).and_then(parse) else { return };

    let states = ask_zookeeper(url, "srvr").await.unwrap_or_default();
    match states.iter().filter_map(|(_, state)| parse(field(state.as_ref().ok()?, "Zxid: 0x")?)).max() {
        Some(latest) if latest < written => report.add(
            Level::Error,
            "restored",
            format_args!(
                "the ensemble was restored from a backup: its last transaction is {latest:#x}, but a fence row has \
                 {written:#x}"
            ),
            "Transactions fail with `Fenced`. Stop all services, delete `/_c_zklock_ensemble` with its children at \
             the root and its copy in each chroot, and then run `zklock adopt`. \"Restoring ZooKeeper\" in the manual \
             has the commands.",
        ),
        Some(_) => {}
        None => report.skipped("restored", "no server has answered the command `srvr`"),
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
