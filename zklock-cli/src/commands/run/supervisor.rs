//! Watches the lock, the child and the signals until the job's processes have gone.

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
    processes::Processes,
    signals::{self, Signals},
    terminal::{self, Terminal},
};
use crate::failure::{Failure, code};

/// How often the supervisor checks its deadlines, and the things that do not wake it: the end of a
/// process that is not its child, and a change of the terminal's foreground group.
const POLL: Duration = Duration::from_millis(50);

/// How long processes may remain after SIGKILL before the supervisor warns about them.
const KILL_PATIENCE: Duration = Duration::from_secs(5);

/// The reason to stop the remaining processes of a job that was asked to stop.
const SIGNALLED: &str = "the job has received a signal to stop. Their output may be incomplete";

/// How the child ended.
pub(super) enum Outcome {
    /// The child ended with this exit code while the lock was held.
    Exited(u8),
    /// SIGINT has ended the job. If it came from a terminal that was lent to the job, the script
    /// that called zklock has not received it.
    Interrupted {
        is_from_lent_terminal: bool,
    },
    /// The job was stopped, because it exceeded the limit that this flag sets.
    Overrun(&'static str),
    Lost(LostReason),
}

impl Outcome {
    /// Returns the outcome of a job or a wait that the signal with this number has ended.
    pub(super) fn of_signal(number: i32) -> Self {
        if number == Signal::INT.as_raw() {
            Self::Interrupted { is_from_lent_terminal: false }
        } else {
            Self::Exited(signals::exit_code(number))
        }
    }
}

/// How far the supervisor has got in stopping the process group.
#[derive(Clone, Copy)]
enum Phase {
    Running,
    /// The child has ended, and the processes that it left behind may finish their work.
    Lingering {
        until: Instant,
    },
    /// The child has ended after a request to stop, so any remaining processes get no time to finish.
    Stopped,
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

/// Runs the child, and returns when the job's processes have gone.
pub(super) async fn run(guard: &Guard, args: &Args, signals: &mut Signals) -> Result<Outcome, Failure> {
    let listen = |kind| signal(kind).map_err(Failure::io("install a signal handler"));
    let mut child_changed = listen(SignalKind::child())?;
    let mut terminal_requested = listen(SignalKind::from_raw(terminal::REQUEST.as_raw()))?;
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
            signal = signals.next() => supervisor.on_signal(signal),
            _ = terminal_requested.recv() => supervisor.terminal.request(),
            _ = child_changed.recv() => {}
            () = sleep(POLL) => {}
        }

        supervisor.on_group_events(signals.stop_request());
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

    fn on_signal(&mut self, signal: Signal) {
        if matches!(self.phase, Phase::Lingering { .. }) && signals::asks_to_stop(signal) {
            // The child's exit code would claim success for work that is being cut off.
            self.outcome = Some(Outcome::of_signal(signal.as_raw()));
            self.warn_of_leftovers(SIGNALLED);
            // The signal could end a parent, whose worker would then look like a daemon.
            self.group.spare_daemons();
            self.group.include_descendants();
            self.group.signal(signal);
            self.stop(self.args.kill_after);
        } else {
            self.group.forward(signal);
        }
    }

    /// `stop_request` is the latest signal that asked zklock itself to stop.
    fn on_group_events(&mut self, stop_request: Option<Signal>) {
        let was_interrupted = stop_request == Some(Signal::INT);
        let is_from_lent_terminal = self.terminal.was_lent() && !was_interrupted;
        let interrupted_code = signals::exit_code(Signal::INT.as_raw());

        while let Some(event) = self.group.next_event() {
            match event {
                // Many programs catch SIGINT, and then exit with the code that stands for it.
                Event::Exited(code) if was_interrupted && code == interrupted_code => {
                    self.on_end(Outcome::Interrupted { is_from_lent_terminal }, true);
                }
                // Only the job sees Ctrl-C on a lent terminal, but programs such as fzf also exit with
                // this code for other reasons. Keep the lock until the job's descendants have ended,
                // but do not interrupt the calling script.
                Event::Exited(code) if is_from_lent_terminal && code == interrupted_code => {
                    self.group.include_descendants();
                    self.on_end(Outcome::Exited(code), stop_request.is_some());
                }
                // A job that succeeds may have handled the signal long ago, and have done all its work.
                Event::Exited(0) => self.on_end(Outcome::Exited(0), false),
                Event::Exited(code) => self.on_end(Outcome::Exited(code), stop_request.is_some()),
                Event::Killed(number) => {
                    let outcome = match Outcome::of_signal(number) {
                        Outcome::Interrupted { .. } => Outcome::Interrupted { is_from_lent_terminal },
                        outcome => outcome,
                    };
                    // A child that was killed or has crashed could not stop its descendants.
                    self.group.include_descendants();
                    let signal = stop_request.or(Signal::from_named_raw(number));
                    self.on_end(outcome, signal.is_some_and(signals::asks_to_stop));
                }
                Event::NeedsTerminal => self.terminal.request(),
                // A stopped child would keep the lock, and would not return to the shell's prompt.
                Event::Suspended => self.group.signal(Signal::CONT),
                Event::Unwatched(error) => {
                    tracing::error!(
                        "cannot restart the watchdog process, so the command is stopped: {error}"
                    );
                    self.outcome.get_or_insert(Outcome::Exited(code::RUN_FAILED));
                    self.revoke_success(Outcome::Exited(code::RUN_FAILED));
                    self.stop(self.args.kill_after);
                }
            }
        }
    }

    /// Handles the end of the child. Unless the job was asked to stop, its remaining processes get
    /// time to finish. A shell does not wait for the filter in `dump > >(gzip > file)`, for example.
    fn on_end(&mut self, outcome: Outcome, was_asked_to_stop: bool) {
        self.outcome.get_or_insert(outcome);
        if !matches!(self.phase, Phase::Running) {
            return;
        }
        if was_asked_to_stop {
            self.group.include_descendants();
            self.phase = Phase::Stopped;
        } else {
            let until = Instant::now() + self.args.linger;
            self.phase =
                Phase::Lingering { until: self.deadline.map_or(until, |deadline| deadline.min(until)) };
            // Background processes of a shell ignore SIGINT, so Ctrl-C must reach zklock from now on.
            self.terminal.take_back();
        }
    }

    /// With `--once-per`, replaces the exit code 0 of a job whose remaining processes are about to be
    /// stopped. The job's record would otherwise claim a success for unfinished work.
    fn revoke_success(&mut self, outcome: Outcome) {
        if self.args.once_per.is_some() && matches!(self.outcome, Some(Outcome::Exited(0))) {
            self.outcome = Some(outcome);
        }
    }

    fn warn_of_leftovers(&self, reason: &str) {
        let names = Processes::read().names_in(self.group.id()).join(", ");
        let names = if names.is_empty() { names } else { format!(" ({names})") };
        tracing::warn!(
            "the command left processes behind{names}, and zklock is stopping them because {reason}"
        );
    }

    /// Takes the steps that are due at this time.
    fn advance(&mut self) {
        let now = Instant::now();
        match self.phase {
            _ if self.group.is_gone() => {}
            Phase::Lingering { until } if now >= until => {
                let flag = if self.deadline.is_some_and(|deadline| now >= deadline) {
                    "--timeout"
                } else {
                    "--linger"
                };
                self.warn_of_leftovers(&format!(
                    "{flag} has elapsed. Their output may be incomplete; increase {flag}, or start a daemon with setsid"
                ));
                self.revoke_success(Outcome::Overrun(flag));
                self.stop(self.args.kill_after);
            }
            Phase::Stopped => {
                self.warn_of_leftovers(SIGNALLED);
                self.stop(self.args.kill_after);
            }
            Phase::Running if self.deadline.is_some_and(|deadline| now >= deadline) => {
                self.outcome = Some(Outcome::Overrun("--timeout"));
                self.stop(self.args.kill_after);
            }
            Phase::Terminating { kill_at } if now >= kill_at => self.kill(),
            Phase::Killed { at } if now >= at + KILL_PATIENCE => {
                tracing::warn!(
                    "process group {} or its descendants still exist after SIGKILL",
                    self.group.id()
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
            // A descendant may have started a new group just before it was killed.
            Phase::Killed { .. } | Phase::Unkillable => self.group.signal(Signal::KILL),
            Phase::Lingering { .. } => {}
        }
    }

    /// Sends SIGTERM unless it has been sent already, and makes sure that SIGKILL follows within
    /// `grace`.
    fn stop(&mut self, grace: Duration) {
        let latest = Instant::now() + grace;
        if matches!(self.phase, Phase::Lingering { .. }) {
            self.group.spare_daemons();
        }
        self.group.include_descendants();

        match self.phase {
            Phase::Killed { .. } | Phase::Unkillable => {}
            // A launcher that inherited an ignored SIGTERM would still start the command.
            _ if grace.is_zero() || !self.group.is_launched() => self.kill(),
            Phase::Running | Phase::Lingering { .. } | Phase::Stopped => {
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
