//! Decides how often a process asks the server whether its waiting requests have been granted.
//!
//! Only the next waiter of a queue polls quickly. The others pause for a part of the time until their
//! turn, so that many waiting processes do not overload the server. A wrong estimate
//! only delays a grant. Nothing here does I/O or reads a clock.

#[cfg(test)]
mod tests;

use std::time::Duration;

use super::position::Position;
use crate::background::clock::Tick;

/// The interval while notifications arrive, and the usual interval without them.
const SLOW: Duration = Duration::from_millis(250);
const USUAL: Duration = Duration::from_millis(25);

/// The interval just after a queue has moved, on a server that has no notifications.
const FASTEST: Duration = Duration::from_millis(1);

/// The shortest interval of a waiter with a listener, just before the end of a call's `wait`.
const SHORTEST_FALLBACK: Duration = Duration::from_millis(5);

/// The bounds of a waiter's pause, for each process that waits ahead of it.
const PAUSE_PER_PROCESS: [Duration; 2] = [Duration::from_millis(2), USUAL];

/// A process that waits for more paths than this pauses for half of the time until each turn.
const FEW_PATHS: usize = 2;

/// The longest pause of a waiter that is far from its turn. The waiters ahead can all give up at once,
/// and the lock then stays unused for the rest of the pause.
const LONGEST_PAUSE: Duration = SLOW;

/// How often a waiter that is far from its turn asks for its status.
const STATUS_INTERVAL: Duration = Duration::from_secs(2);

/// Each path for which the process waits adds this much to the interval. Many paths would otherwise keep the
/// server busy.
const PER_PATH: Duration = Duration::from_micros(250);

/// Slows down polling while no queue moves, as for a standby that waits for days to become the leader. The
/// interval is the time without news divided by this factor.
const QUIET_FACTOR: u32 = 64;

/// How a process learns that a lock has been released.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wakeups {
    /// The server has no notifications.
    Unsupported,
    /// The server has notifications, but none has arrived since one was missed. A pooler can drop them.
    Missing,
    Arriving,
}

/// The facts that apply to all queues in which a process waits.
pub(super) struct Activity {
    pub(super) wakeups: Wakeups,
    pub(super) waiting_paths: usize,
    /// The time since the server last reported any news, which includes the grant of a free path.
    pub(super) since_change: Duration,
    pub(super) last_poll: Tick,
    /// The earliest time at which the `wait` of a call ends.
    pub(super) deadline: Tick,
}

/// What a process has seen of one queue in which it waits.
pub(super) struct Wait<'a> {
    /// Whether the first local waiter wants a read lock or a permit.
    pub(super) is_shared: bool,
    /// The time since a request began to wait, or last saw the queue move.
    pub(super) since_move: Duration,
    /// The position of the first local waiter, once a poll has read it.
    pub(super) position: Option<&'a Position>,
    /// If a listener will wake that waiter, this is the time of the waiter's latest status or position.
    pub(super) last_poll_with_listener: Option<Tick>,
}

impl Activity {
    /// Returns the time from the last poll to the next one that `wait` needs.
    pub(super) fn interval(&self, wait: &Wait<'_>) -> Duration {
        self.interval_when_next(wait).max(self.remaining_pause(wait))
    }

    fn interval_when_next(&self, wait: &Wait<'_>) -> Duration {
        if let Some(read_at) = wait.last_poll_with_listener {
            // The wakeup can be lost, so the waiter must still find its grant before its `wait` ends.
            let remaining = (read_at + SLOW).since(self.last_poll).max(USUAL);
            return remaining.min(self.deadline.since(self.last_poll) / 2).max(SHORTEST_FALLBACK);
        }

        let for_paths = PER_PATH * u32::try_from(self.waiting_paths).unwrap_or(u32::MAX);
        let when_quiet = (self.since_change / QUIET_FACTOR).min(SLOW);

        match self.wakeups {
            // The server may notify only some of the waiting readers and semaphore requests.
            Wakeups::Arriving if !wait.is_shared => SLOW,
            Wakeups::Arriving | Wakeups::Missing => for_paths.clamp(USUAL, SLOW).max(when_quiet),
            // Only a poll can reveal a release here, and a queue that has just moved is likely to move again.
            Wakeups::Unsupported => {
                (wait.since_move / 4).max(for_paths).clamp(FASTEST, USUAL).max(when_quiet)
            }
        }
    }

    /// Returns how much of the waiter's [`pause`] was left at the last poll.
    pub(super) fn remaining_pause(&self, wait: &Wait<'_>) -> Duration {
        let Some(position) = wait.position else { return Duration::ZERO };
        let remaining =
            (position.read_at + pause(position, self.waiting_paths)).since(self.last_poll).min(LONGEST_PAUSE);

        // A call must not sleep through the end of its `wait`, because the lock may be its own by then.
        remaining.min(self.deadline.since(self.last_poll) / 2)
    }
}

/// Returns how long a waiter needs no poll after it has read its `position`, in a process that waits for this
/// many paths.
fn pause(position: &Position, waiting_paths: usize) -> Duration {
    // Many readers can be next at once. For any other waiter, the pause also grows while the queue stands still.
    let mut estimate = position.time_until_next() / 2;
    if !estimate.is_zero() {
        estimate = estimate.max(position.standstill() / 4);
    }

    // A few processes cannot overload the server, so they keep polling almost as quickly as the next one.
    let [shortest, longest] = PAUSE_PER_PROCESS.map(|pause| pause * position.processes_ahead);
    let mut pause = estimate.clamp(shortest, longest);

    // That no longer holds if each process polls for many paths.
    if waiting_paths > FEW_PATHS && !position.is_next() {
        pause = pause.max(position.time_until_turn() / 2);
    }
    pause.min(LONGEST_PAUSE)
}

/// Returns whether a poll at the time `now` should read a waiter's `position` again.
pub(super) fn needs_position(position: &Position, waiting_paths: usize, now: Tick) -> bool {
    let age = now.since(position.read_at);
    if position.processes_ahead == 0 {
        // The next waiter stays the next one, unless the server has left out the waiters ahead.
        return position.is_partial && age >= SLOW;
    }

    // The poll may have come early, for the sake of another path.
    age >= pause(position, waiting_paths) * 3 / 4
}

/// Returns whether a waiter with a listener needs a poll, in case its wakeup has been lost.
pub(super) fn needs_fallback(since_poll: Duration) -> bool {
    since_poll >= SLOW
}

/// Returns whether even a waiter that is far from its turn must ask for its status, and not only for its
/// position. The status names the holder for `Error::Busy`, and reveals a holder without a session.
pub(super) fn needs_status(since_status: Duration, until_deadline: Duration) -> bool {
    since_status >= STATUS_INTERVAL || is_about_to_end(until_deadline)
}

/// Returns whether a call's `wait` may end after only one more poll.
pub(super) fn is_about_to_end(until_deadline: Duration) -> bool {
    until_deadline <= 2 * SLOW
}

/// Returns whether a queue moves all the time. Even its most distant waiter then sees a move in each poll.
pub(super) fn is_moving(since_move: Duration) -> bool {
    since_move <= LONGEST_PAUSE + 2 * USUAL
}

/// Returns the interval for a waiter at the front of its queue, while a transaction holds the path directly.
/// The end of a transaction sends no notification, so the waiter polls quickly at first and then backs off.
pub(super) fn interval_when_blocked(blocked_for: Duration) -> Duration {
    (blocked_for / 4).clamp(2 * FASTEST, USUAL)
}
