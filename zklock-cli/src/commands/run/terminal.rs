//! Lends the controlling terminal to the child's process group.
//!
//! Only the foreground group may read from a terminal, and the child has a group of its own. If
//! zklock is the only command of a shell job, the child gets the terminal before it starts. In a
//! script or a pipeline, other processes share zklock's group and need the terminal too, so the
//! child gets it only after the kernel has stopped the child for trying to use it.

use std::{
    fs::File,
    io::{self, IsTerminal},
};

use rustix::{
    process::{Pid, getpgrp, getpid},
    termios::{tcgetpgrp, tcsetpgrp},
};

use super::helper;

pub(super) struct Terminal {
    /// The controlling terminal, or `None` if this process has none, as under cron.
    device: Option<File>,
    child: Pid,
    is_requested: bool,
}

impl Terminal {
    pub(super) fn open(child: Pid) -> Self {
        let is_alone = getpgrp() == getpid() && io::stdin().is_terminal() && io::stdout().is_terminal();
        Self { device: File::open("/dev/tty").ok(), child, is_requested: is_alone }
    }

    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Makes the child's group the foreground group, and returns `true` if it did. While zklock
    /// runs in the background, the request stays open until the user brings the job to the
    /// foreground.
    pub(super) fn hand_over_if_requested(&mut self) -> bool {
        let Some(device) = self.device.as_ref().filter(|_| self.is_requested) else { return false };
        let is_handed_over = tcgetpgrp(device) == Ok(getpgrp()) && tcsetpgrp(device, self.child).is_ok();
        self.is_requested = !is_handed_over;
        is_handed_over
    }

    /// Takes the terminal back if the child's group has it. A script that called zklock could not
    /// read from the terminal otherwise.
    pub(super) fn take_back(&mut self) {
        if let Some(device) = self.device.take()
            && tcgetpgrp(&device) == Ok(self.child)
            && let Err(error) = helper::move_to_foreground(device.into())
        {
            tracing::warn!("cannot take the terminal back from the command: {error}");
        }
    }
}
