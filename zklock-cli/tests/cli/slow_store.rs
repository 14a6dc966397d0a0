//! Repeats `ls`, `show`, `jobs` and `doctor` if the store did not reply in time.
//!
//! These commands ignore `--connect-timeout`. They have fixed time limits of a few seconds, which a
//! server on a busy machine can exceed. They change nothing, so it is safe to run them again.

use std::time::{Duration, Instant};

use tokio::process::Command;
use zklock_testkit::{Op, Proxy};

use crate::support::{BINARY, Finished, Site, Store, finish, within_deadline};

/// The time that ZooKeeper gets for a handshake or a four-letter command. A command that fails sooner
/// has not run out of time, even if its message is the same, as it is for a refused connection.
const SHORTEST_LIMIT: Duration = Duration::from_secs(4);

/// Parts of the messages that report a late reply.
const TIMEOUTS: [&str; 5] = [
    "no answer",
    "no server has answered",
    "timed out",
    "took too long",
    "did not acknowledge a heartbeat in time",
];

/// Runs `command` until it reports no timeout, but at most three times.
pub(crate) async fn finish_answered(mut command: Command) -> Finished {
    let mut attempts = 0;
    loop {
        let started = Instant::now();
        let finished = Finished::from(within_deadline(command.output()).await.unwrap());
        let reports = |text: &&str| finished.stdout.contains(text) || finished.stderr.contains(text);
        let has_timed_out = started.elapsed() >= SHORTEST_LIMIT && TIMEOUTS.iter().any(reports);
        attempts += 1;
        if !has_timed_out || attempts == 3 {
            return finished;
        }
        println!("repeating a command that timed out: {finished:?}");
    }
}

/// Returns `true` if `command` is `ls`, `show`, `doctor` or a list of jobs, or a `run` whose script is one of them.
pub(crate) fn only_reads(command: &Command) -> bool {
    let is_read = |word: &str| matches!(word, "ls" | "show" | "doctor" | "jobs");
    if command.as_std().get_args().any(|arg| arg == "--reset") {
        return false;
    }
    let program = format!("'{BINARY}' ");
    command.as_std().get_args().filter_map(std::ffi::OsStr::to_str).any(|arg| {
        is_read(arg) || arg.strip_prefix(&program).is_some_and(|script| script.split(' ').any(is_read))
    })
}

#[tokio::test]
async fn a_listing_is_repeated_after_a_late_handshake() {
    let mut site = Site::new(Store::ZooKeeper).await;
    let proxy = Proxy::start(&site.url).await.unwrap();
    site.url = proxy.url(&site.url);
    let handshake = proxy.hold_request(Op::Connect, 1);
    finish(site.zklock("ls")).await.expect_code(0);
    assert!(handshake.has_fired());
}
