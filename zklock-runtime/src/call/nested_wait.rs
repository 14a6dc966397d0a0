//! Limits how long a call waits for a lock while it holds other locks.
//!
//! The wait ends after about three quarters of the outer lock's remaining time, so that the outer call can still handle
//! `Busy` or roll back. This also ends a deadlock that leaves no notes, such as a cycle through a read lock. A random
//! part keeps the calls of such a cycle from giving up together.
//!
//! The default `wait` suits requests, whose clients give up soon. The calls of a job get a longer one.

use std::time::Duration;

use crate::{background::clock::Tick, backoff::jitter, call::chain::Frame};

/// How long a call is willing to wait for a lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    /// The maximum wait, or `None` for no limit.
    pub(crate) limit: Option<Duration>,
    /// `true` if `limit` is the default of the `Locks`, and `false` if the call specified it.
    pub(crate) is_default: bool,
}

impl Wait {
    /// Returns the time at which a wait from the time `asked` ends, unless an outer lock ends it earlier.
    pub(crate) fn end(self, asked: Tick) -> Tick {
        self.limit.map_or(Tick::NEVER, |limit| asked + limit)
    }
}

/// Returns the `wait` of a call inside `frame` that has none of its own. `default` is that of the `Locks`.
///
/// A call in a job may wait for a tenth of the job's `timeout`, so that one stuck path leaves time for the others. A call
/// in a transaction gets no such time, because its caller keeps rows and locks meanwhile.
pub(crate) fn default_wait(default: Option<Duration>, frame: Option<&Frame>) -> Option<Duration> {
    let of_job = frame.filter(|frame| !frame.is_in_transaction()).and_then(Frame::timeout_of_job);
    default.map(|default| default.max(of_job.unwrap_or_default() / 10))
}

/// Returns the time at which a call stops waiting. `asked` is the time of the request, and `frame` describes the
/// enclosing calls, whose locks the caller holds.
pub(crate) fn wait_until(wait: Wait, asked: Tick, frame: Option<&Frame>) -> Tick {
    let mut outer_end = Tick::NEVER;
    if let Some(frame) = frame {
        frame.each_hold(|hold| {
            // The `timeout` of a concurrent call in the same transaction may stop when it returns.
            if !hold.is_kept_for_running_call() {
                outer_end = outer_end.min(hold.deadline());
            }
        });
    }
    cap(wait.end(asked), wait.is_default, asked, outer_end)
}

/// Shortens a wait from `asked` to `until`, so that it ends in time for an outer lock that lasts until `outer_end`.
///
/// A `wait` that the call has specified itself stays unchanged if it ends before the outer lock does.
pub(super) fn cap(until: Tick, is_default: bool, asked: Tick, outer_end: Tick) -> Tick {
    if outer_end == Tick::NEVER || (!is_default && until <= outer_end) {
        return until;
    }
    let tenth = outer_end.since(asked) / 10;
    until.min(asked + 7 * tenth + jitter(tenth))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ASKED: Tick = Tick::from_nanos(1_000_000_000);

    /// Returns the number of milliseconds after which a nested call gives up, if the outer lock has
    /// `left` milliseconds left.
    fn gives_up(wait: Option<u64>, is_default: bool, left: Option<u64>) -> Option<u128> {
        let after =
            |limit: Option<u64>| limit.map_or(Tick::NEVER, |limit| ASKED + Duration::from_millis(limit));
        let until = cap(after(wait), is_default, ASKED, after(left));
        (until != Tick::NEVER).then(|| until.since(ASKED).as_millis())
    }

    #[test]
    fn g10_a_wait_ends_at_a_random_time_before_the_outer_lock_does() {
        for (wait, is_default) in [(Some(30_000), true), (Some(30_000), false), (None, true), (None, false)] {
            let drawn: Vec<_> = (0..200).map(|_| gives_up(wait, is_default, Some(4_000)).unwrap()).collect();
            assert!(drawn.iter().all(|after| (2_800..=3_200).contains(after)), "{drawn:?}");
            assert!(drawn.iter().any(|after| *after != drawn[0]), "all give up at the same moment");
            assert_eq!(gives_up(wait, is_default, Some(0)), Some(0));
        }
    }

    #[test]
    fn g10_a_wait_is_kept_if_the_outer_lock_has_enough_time() {
        assert_eq!(gives_up(Some(2_000), true, Some(60_000)), Some(2_000));
        assert_eq!(gives_up(Some(2_000), true, None), Some(2_000));
        assert_eq!(gives_up(Some(3_900), false, Some(4_000)), Some(3_900));
        assert_eq!(gives_up(Some(0), true, Some(4_000)), Some(0));
        assert_eq!(gives_up(None, false, None), None);
    }
}
