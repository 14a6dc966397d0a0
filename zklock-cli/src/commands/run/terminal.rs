//! Lends the controlling terminal to the child's process group.
//!
//! Only the foreground group may read from a terminal, and the child has a group of its own. If
//! zklock is the only command of a shell job, the child gets the terminal before it starts. In a
//! script or a pipeline, other processes share zklock's group and need the terminal too, so the
//! child gets it only after the kernel has stopped the child for trying to use it.
//!
//! A zklock that runs under another `zklock run` must first get the terminal from the outer one. It
//! asks with `REQUEST`, because the outer zklock cannot see that the inner child has been stopped.

use std::{
    env,
    fs::File,
    io::{self, IsTerminal},
};

use rustix::{
    io::Errno,
    process::{Pid, Signal, getpid, kill_process, test_kill_process_group},
    termios::{tcgetpgrp, tcsetpgrp},
};

use super::{helper, processes};

/// The signal with which a nested zklock asks for the terminal. Processes ignore it by default, so it
/// does no harm if the outer zklock has ended and its id has been reused.
pub(super) const REQUEST: Signal = Signal::URG;

pub(super) struct Terminal {
    /// The controlling terminal, or `None` if this process has none, as under cron.
    device: Option<File>,
    own_group: Option<Pid>,
    child: Pid,
    is_requested: bool,
    was_lent: bool,
}

impl Terminal {
    pub(super) fn open(child: Pid) -> Self {
        let own_group = processes::own_group();
        let is_alone = own_group == Some(getpid()) && io::stdin().is_terminal() && io::stdout().is_terminal();
        Self {
            device: File::open("/dev/tty").ok(),
            own_group,
            child,
            is_requested: is_alone,
            was_lent: false,
        }
    }

    pub(super) fn request(&mut self) {
        self.is_requested = true;
        if self.device.is_none() || self.is_in_foreground() {
            return;
        }
        if self.own_group.is_none() {
            tracing::warn!(
                "the command waits for the terminal, which belongs to a process outside this PID namespace; \
                 start zklock from an interactive shell inside the namespace"
            );
        } else if let Ok(outer) = env::var(helper::SUPERVISOR)
            && let Some(outer) = outer.split(':').next().and_then(processes::parse_id)
        {
            let _ = kill_process(outer, REQUEST);
        }
    }

    /// Makes the child's group the foreground group, and returns `true` if it did. While zklock
    /// runs in the background, the request stays open until the user brings the job to the
    /// foreground.
    pub(super) fn hand_over_if_requested(&mut self) -> bool {
        let Some(device) = &self.device else { return false };
        if !self.is_requested {
            return false;
        }

        let is_handed_over = self.is_in_foreground() && tcsetpgrp(device, self.child).is_ok();
        self.is_requested = !is_handed_over;
        self.was_lent |= is_handed_over;
        is_handed_over
    }

    /// Returns `true` if the child got the terminal. Ctrl-C then reaches only the child's group.
    pub(super) fn was_lent(&self) -> bool {
        self.was_lent
    }

    /// Takes the terminal back if the child's group has it, or a group that has ended. A script that
    /// called zklock could not read from the terminal otherwise.
    pub(super) fn take_back(&mut self) {
        if let Some(device) = self.device.take()
            && self.was_lent
            && let Ok(group) = tcgetpgrp(&device)
            && (group == self.child || test_kill_process_group(group) == Err(Errno::SRCH))
            && let Err(error) = helper::move_to_foreground(device.into())
        {
            tracing::warn!("cannot take the terminal back from the command: {error}");
        }
    }

    fn is_in_foreground(&self) -> bool {
        let foreground = self.device.as_ref().and_then(|device| tcgetpgrp(device).ok());
        foreground.is_some() && foreground == self.own_group
    }
}
