//! The process that kills the job if zklock dies.
//!
//! When zklock dies, Linux kills the job's first process at once, and that process's children get
//! another parent. The watchdog therefore cannot find them in the process tree afterwards. It finds
//! them by a variable in their environment. For programs that clear the environment, such as
//! `su --login`, it also records the job's groups while the job runs.

use std::{
    io::{self, Read},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process_group};

use super::processes::{Groups, Processes};

/// The shortest pause between two reads of the process list.
const POLL: Duration = Duration::from_millis(250);

/// Waits until standard input is closed, and then kills `group` with its descendants. `variable` is
/// the `NAME=value` that the job has in its environment.
pub(super) fn watch(group: Pid, variable: &str) {
    let mut known = follow_until_closed(group);
    known.insert(group);
    // Read the tree before stopping anything. If zklock's exit orphans a group that is already stopped,
    // the kernel sends it SIGHUP, and the children of its processes would then lose their parents.
    known = Processes::read().with_descendants(&known);
    known.insert(group);

    // All groups are stopped before any is killed, so that each keeps its children in the tree.
    let mut stopped = Groups::new();
    while !known.is_subset(&stopped) {
        signal_all(&(&known - &stopped), Signal::STOP);
        stopped.extend(&known);

        let processes = Processes::read();
        known.extend(processes.groups_with_variable(variable));
        known = processes.with_descendants(&known);
    }

    signal_all(&stopped, Signal::KILL);
}

/// Returns the groups that the job had shortly before standard input was closed.
fn follow_until_closed(group: Pid) -> Groups {
    let wait_for_close = || drop(io::stdin().read_to_end(&mut Vec::new()));
    let (sender, closed) = mpsc::channel();
    let reader = thread::Builder::new().spawn(move || {
        wait_for_close();
        sender.send(())
    });
    // A failed spawn drops `sender`, so the loop below would end without waiting.
    if reader.is_err() {
        wait_for_close();
    }

    let mut known = Groups::from([group]);
    let mut pause = POLL;
    while closed.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        let started = Instant::now();
        known = Processes::read().with_descendants(&known);
        // On a host with many processes, use at most 1 % of a core.
        pause = POLL.max(started.elapsed() * 100);
    }
    known
}

fn signal_all(groups: &Groups, signal: Signal) {
    for group in groups {
        let _ = kill_process_group(*group, signal);
    }
}
