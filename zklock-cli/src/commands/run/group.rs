//! The child's process group, and the watchdog that kills the group if this process dies.
//!
//! The command must never run without a watchdog, but the watchdog needs the id of the group, which
//! exists only once the child has been started. The child therefore begins as a launcher that stops
//! itself. After the watchdog has been started, the launcher is continued, and replaces itself with
//! the command.

use std::{ffi::OsString, io, os::unix::process::CommandExt, process::Child, time::UNIX_EPOCH};

use rustix::{
    io::Errno,
    process::{
        Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process_group, test_kill_process_group, wait,
    },
};
use zklock::Guard;

use super::{
    helper,
    processes::{self, Groups, Processes},
    signals,
};

pub(super) struct Group {
    /// The id of the group, which is also the process id of the child.
    id: Pid,
    state: State,
    /// The job's value of `helper::SUPERVISOR`.
    mark: String,
    /// The watchdog, with the pipe to its standard input. This is `None` if it has been reaped.
    watchdog: Option<Child>,
    /// Whether descendants in other groups are signalled and waited for too.
    includes_descendants: bool,
    /// The groups that never count as descendants of the job.
    spared: Groups,
    /// The other groups that had an ancestor in this group when a request to stop was forwarded. The
    /// signal may have ended that ancestor, which must not turn these groups into daemons.
    workers: Groups,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The launcher has not stopped itself yet.
    Starting,
    /// The launcher waits for SIGCONT.
    Ready,
    Launched,
    /// The child has been reaped, but other processes may remain in the group.
    Exited,
    /// The group is empty. The system may reuse its id, so it must not be signalled any more.
    Empty,
    /// The group is empty, and no worker or included descendant is left.
    Gone,
}

/// Something that has happened to the child or the watchdog.
pub(super) enum Event {
    /// The child has exited with this code.
    Exited(u8),
    /// The signal with this number has ended the child.
    Killed(i32),
    /// The child was stopped because it used the terminal from the background.
    NeedsTerminal,
    /// The child was stopped by Ctrl-Z.
    Suspended,
    /// The watchdog has ended and could not be replaced.
    Unwatched(io::Error),
}

impl Group {
    /// Starts the launcher and the watchdog. `launch_if_ready` then starts the command.
    pub(super) fn start(command: &[OsString], guard: &Guard) -> io::Result<Self> {
        // Orphans in the group become children of this process, which reaps them. If they went to
        // an init process that does not reap, as in many containers, the group would never be empty.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::set_child_subreaper(Some(getpid()));

        // This process may have inherited children, such as `tee` in `zklock run .. > >(tee log)`.
        let mut spared = Processes::read().groups_of_children(getpid());
        spared.extend(processes::own_group());

        let mark = format!("{}:{}", getpid(), UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos());
        let token = guard.fencing_token();
        let period_start = guard.period_start().and_then(|start| start.duration_since(UNIX_EPOCH).ok());
        let launcher = helper::launcher(command)?
            .env("ZKLOCK_PATH", guard.path().as_str())
            .env("ZKLOCK_TOKEN", token.to_string())
            .env("ZKLOCK_ENSEMBLE", token.ensemble().to_string())
            .envs(period_start.map(|start| ("ZKLOCK_PERIOD_START", start.as_secs().to_string())))
            .env(helper::SUPERVISOR, &mark)
            .process_group(0)
            .spawn()?;

        // Build the group first, so that its `Drop` kills the launcher if the watchdog cannot start.
        let mut group = Self {
            id: Pid::from_child(&launcher),
            state: State::Starting,
            mark,
            watchdog: None,
            includes_descendants: false,
            spared,
            workers: Groups::new(),
        };
        group.watchdog = Some(helper::start_watchdog(group.id, &group.mark)?);
        Ok(group)
    }

    pub(super) fn id(&self) -> Pid {
        self.id
    }

    pub(super) fn is_launched(&self) -> bool {
        !matches!(self.state, State::Starting | State::Ready)
    }

    /// Returns `true` if `next_event` has found that no process is left.
    pub(super) fn is_gone(&self) -> bool {
        self.state == State::Gone
    }

    pub(super) fn launch_if_ready(&mut self) {
        if self.state == State::Ready {
            self.state = State::Launched;
            self.signal(Signal::CONT);
        }
    }

    /// Extends `signal` and `is_gone` to the job's descendants in other groups and sessions.
    pub(super) fn include_descendants(&mut self) {
        self.includes_descendants = true;
    }

    /// Excludes the daemons that have detached from the job so far, unless descendants are already
    /// included. A daemon is a process outside the group that has no ancestor in the group, and
    /// is not one of the `workers`.
    pub(super) fn spare_daemons(&mut self) {
        if !self.includes_descendants {
            let processes = Processes::read();
            let attached = self.attached(&processes);
            self.spared.extend(&processes.groups_of_children(getpid()) - &attached);
        }
    }

    /// Returns this group, the `workers`, and the groups of their descendants.
    fn attached(&self, processes: &Processes) -> Groups {
        processes.with_descendants(&(&self.workers | &Groups::from([self.id])))
    }

    /// Passes on a signal that zklock has received, and records the `workers` if it asks to stop.
    pub(super) fn forward(&mut self, signal: Signal) {
        if signals::asks_to_stop(signal) {
            self.workers = &self.attached(&Processes::read()) - &self.spared;
            self.workers.remove(&self.id);
        }
        self.signal(signal);
    }

    /// Sends `signal` to all processes in the group, and to the included descendants.
    pub(super) fn signal(&self, signal: Signal) {
        let send = |group| {
            // An error means that the group is empty or belongs to another user. `is_gone` tells
            // the supervisor which of the two is the case.
            let _ = kill_process_group(group, signal);
            // A stopped process acts on a signal only after it has been continued.
            if signals::asks_to_stop(signal) && self.is_launched() {
                let _ = kill_process_group(group, Signal::CONT);
            }
        };
        if !matches!(self.state, State::Empty | State::Gone) {
            send(self.id);
        }
        for group in self.other_groups() {
            send(group);
        }
    }

    /// Returns the groups of the included descendants.
    ///
    /// This process adopts the job's orphans, and stays their parent until it reaps them. So while
    /// any descendant exists, the list has a child of this process, however fast the job forks.
    fn other_groups(&self) -> Groups {
        if !self.includes_descendants || self.is_gone() {
            return Groups::new();
        }
        let processes = Processes::read();
        let mut roots = &processes.groups_of_children(getpid()) - &self.spared;
        roots.retain(|group| Some(*group) != self.watchdog.as_ref().map(Pid::from_child));
        let mut groups = &processes.with_descendants(&roots) - &self.spared;
        groups.remove(&self.id);
        groups
    }

    /// Returns `true` if this process has adopted one of the `workers`, and has not reaped it yet.
    fn has_workers(&self) -> bool {
        !self.workers.is_empty() && !self.workers.is_disjoint(&Processes::read().groups_of_children(getpid()))
    }

    /// Reaps the children of this process without blocking, and returns the next event.
    pub(super) fn next_event(&mut self) -> Option<Event> {
        while let Ok(Some((process, status))) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
            let event = if process == self.id {
                self.on_child(status)
            } else if self.watchdog.as_ref().map(Pid::from_child) == Some(process) && !status.stopped() {
                self.replace_watchdog(status).err().map(Event::Unwatched)
            } else {
                None
            };
            if event.is_some() {
                return event;
            }
        }

        if self.state == State::Exited && test_kill_process_group(self.id) == Err(Errno::SRCH) {
            self.state = State::Empty;
        }
        if self.state == State::Empty && self.other_groups().is_empty() && !self.has_workers() {
            self.state = State::Gone;
            self.stop_watchdog();
        }
        None
    }

    fn on_child(&mut self, status: WaitStatus) -> Option<Event> {
        let Some(stopped_by) = status.stopping_signal() else {
            self.state = State::Exited;
            let code = status.exit_status().and_then(|code| u8::try_from(code).ok());
            return code.map(Event::Exited).or(status.terminating_signal().map(Event::Killed));
        };
        match Signal::from_named_raw(stopped_by)? {
            Signal::STOP if self.state == State::Starting => {
                self.state = State::Ready;
                None
            }
            Signal::TTIN | Signal::TTOU => Some(Event::NeedsTerminal),
            Signal::TSTP => Some(Event::Suspended),
            _ => None,
        }
    }

    /// Starts another watchdog if a signal has ended the previous one. A service manager, for
    /// example, sends SIGTERM to all processes of a service.
    fn replace_watchdog(&mut self, status: WaitStatus) -> io::Result<()> {
        self.watchdog = None;
        if let Some(code) = status.exit_status() {
            return Err(io::Error::other(format!("the watchdog exited with code {code}")));
        }
        self.watchdog = Some(helper::start_watchdog(self.id, &self.mark)?);
        Ok(())
    }

    /// Kills the watchdog before its pipe is closed, so that it does not signal the group.
    fn stop_watchdog(&mut self) {
        if let Some(mut watchdog) = self.watchdog.take() {
            let _ = watchdog.kill();
            let _ = watchdog.wait();
        }
    }
}

/// After an error or a panic, the group is killed here, before the guard releases the lock.
impl Drop for Group {
    fn drop(&mut self) {
        self.include_descendants();
        self.signal(Signal::KILL);
        self.stop_watchdog();
    }
}
