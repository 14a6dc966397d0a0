//! Watches the lock, the child and the signals until the child's process group is empty.

use std::{future::pending, time::Duration};

use rustix::process::Signal;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep},
};
use zklock::{Guard, LostReason};

use super::{
    Args,
    group::{Event, Group},
    signals::Signals,
    terminal::Terminal,
};
use crate::failure::{Failure, code};

/// How often the supervisor checks its deadlines, and the things that do not wake it: the end of a
/// process that is not its child, and a change of the terminal's foreground group.
const POLL: Duration = Duration::from_millis(50);

/// How long processes may remain after SIGKILL before the supervisor warns about them.
const KILL_PATIENCE: Duration = Duration::from_secs(5);

/// How the child ended.
pub(super) enum Outcome {
    /// The child ended with this exit code while the lock was held.
    Exited(u8),
    Overrun,
    Lost(LostReason),
}

/// How far the supervisor has got in stopping the process group.
#[derive(Clone, Copy)]
enum Phase {
    Running,
    /// The group has been sent SIGTERM.
    Terminating {
        kill_at: Instant,
    },
    /// The group has been sent SIGKILL.
    Killed {
        at: Instant,
    },
    /// Some processes have survived SIGKILL, because they belong to another user or are blocked in
    /// the kernel. The lock is kept for as long as they exist.
    Unkillable,
}

struct Supervisor<'a> {
    args: &'a Args,
    group: Group,
    terminal: Terminal,
    phase: Phase,
    deadline: Option<Instant>,
    outcome: Option<Outcome>,
}

/// Runs the child, and returns when its process group is empty.
pub(super) async fn run(guard: &Guard, args: &Args, signals: &mut Signals) -> Result<Outcome, Failure> {
    let mut child_changed = signal(SignalKind::child()).map_err(Failure::io("install a signal handler"))?;
    signals.prevent_suspension().map_err(Failure::io("install a signal handler"))?;
    let group = Group::start(&args.command, guard).map_err(Failure::io("start the command"))?;
    let mut supervisor = Supervisor {
        args,
        terminal: Terminal::open(group.id()),
        group,
        phase: Phase::Running,
        deadline: args.timeout.map(|timeout| Instant::now() + timeout),
        outcome: None,
    };
    while !supervisor.is_finished() {
        let is_lost = supervisor.is_lost();
        tokio::select! {
            biased;
            reason = async { if is_lost { pending().await } else { guard.lost().await } } => {
                supervisor.on_lost(reason);
            }
            signal = signals.next() => supervisor.group.signal(signal),
            _ = child_changed.recv() => {}
            () = sleep(POLL) => {}
        }
        supervisor.on_group_events();
        // The lock is checked after the child's exit has been seen. A child that ended while this
        // process was paused therefore counts as a success only if the lock outlasted the child.
        if !supervisor.is_lost()
            && let Err(error) = guard.check()
        {
            supervisor.on_lost(match error {
                zklock::Error::Lost { reason, .. } => reason,
                _ => LostReason::Unconfirmed,
            });
        }
        supervisor.advance();
    }
    supervisor.terminal.take_back();
    Ok(supervisor.outcome.unwrap_or(Outcome::Exited(code::RUN_FAILED)))
}

impl Supervisor<'_> {
    fn is_lost(&self) -> bool {
        matches!(self.outcome, Some(Outcome::Lost(_)))
    }

    fn is_finished(&self) -> bool {
        self.group.is_gone() || (self.is_lost() && matches!(self.phase, Phase::Unkillable))
    }

    fn on_lost(&mut self, reason: LostReason) {
        self.outcome = Some(Outcome::Lost(reason));
        // The store may grant the lock again almost as soon as the lease has ended. On ZooKeeper,
        // the margin can be as small as 1 % of the session timeout, so `lost_grace` defaults to
        // zero.
        self.stop(self.args.lost_grace);
    }

    fn on_group_events(&mut self) {
        while let Some(event) = self.group.next_event() {
            match event {
                Event::Exited(code) => {
                    self.outcome.get_or_insert(Outcome::Exited(code));
                    self.stop(self.args.kill_after);
                }
                Event::NeedsTerminal => self.terminal.request(),
                // A stopped child would keep the lock, and would not return to the shell's prompt.
                Event::Suspended => self.group.signal(Signal::CONT),
                Event::Unwatched(error) => {
                    tracing::error!(
                        "cannot restart the watchdog process, so the command is stopped: {error}"
                    );
                    self.outcome.get_or_insert(Outcome::Exited(code::RUN_FAILED));
                    self.stop(self.args.kill_after);
                }
            }
        }
    }

    /// Takes the steps that are due at this time.
    fn advance(&mut self) {
        let now = Instant::now();
        match self.phase {
            Phase::Running if self.deadline.is_some_and(|deadline| now >= deadline) => {
                self.outcome = Some(Outcome::Overrun);
                self.stop(self.args.kill_after);
            }
            Phase::Terminating { kill_at } if now >= kill_at => self.kill(),
            Phase::Killed { at } if now >= at + KILL_PATIENCE && !self.group.is_gone() => {
                tracing::warn!(
                    "process group {} still has processes after SIGKILL",
                    self.group.id().as_raw_nonzero()
                );
                self.phase = Phase::Unkillable;
            }
            Phase::Running | Phase::Terminating { .. } => {
                let was_handed_over = self.terminal.hand_over_if_requested();
                if was_handed_over && self.group.is_launched() {
                    self.group.signal(Signal::CONT);
                }
                if matches!(self.phase, Phase::Running) {
                    self.group.launch_if_ready();
                }
            }
            Phase::Killed { .. } | Phase::Unkillable => {}
        }
    }

    /// Sends SIGTERM unless it has been sent already, and makes sure that SIGKILL follows within
    /// `grace`.
    fn stop(&mut self, grace: Duration) {
        let latest = Instant::now() + grace;
        match self.phase {
            Phase::Killed { .. } | Phase::Unkillable => {}
            // A launcher that inherited an ignored SIGTERM would still start the command.
            _ if grace.is_zero() || !self.group.is_launched() => self.kill(),
            Phase::Running => {
                self.group.signal(Signal::TERM);
                self.phase = Phase::Terminating { kill_at: latest };
            }
            Phase::Terminating { kill_at } => {
                self.phase = Phase::Terminating { kill_at: kill_at.min(latest) }
            }
        }
    }

    fn kill(&mut self) {
        self.group.signal(Signal::KILL);
        self.phase = Phase::Killed { at: Instant::now() };
    }
}
