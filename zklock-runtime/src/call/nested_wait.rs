//! Limits how long a call waits for a lock while it holds other locks.

use std::time::Duration;

use crate::{background::clock::Tick, backoff::jitter, call::chain::Frame, path::LockPath};

/// How long a call is willing to wait for a lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    /// The maximum wait, or `None` for no limit.
    pub(crate) limit: Option<Duration>,
    /// `true` if `limit` is the default of the `Locks`, and `false` if the call specified it.
    pub(crate) is_default: bool,
}

/// Returns the time at which a call stops waiting for `path`. `asked` is the time of the request,
/// and `frame` describes the enclosing calls, whose locks the caller holds.
///
/// Processes that acquire locks in opposite orders deadlock, and no single process can see the
/// cycle. Two rules break such a deadlock:
///
/// - The wait ends while a quarter of the outer lock's remaining time is left. That is enough to
///   roll back and release the outer lock, so another call in the cycle can proceed. If the call
///   specified its own `wait` and that ends before the outer lock does, the wait is not shortened.
/// - A call gives up even earlier if it is out of order, which means that it holds a path that
///   sorts after the requested one. Every cycle has such a call, and the others can proceed once it
///   has given up. If calls hold several locks, every call in the cycle may be out of order. A
///   random factor keeps them from all giving up at the same time.
pub(crate) fn wait_until(wait: Wait, asked: Tick, path: &LockPath, frame: Option<&Frame>) -> Tick {
    let mut outer: Option<OuterLocks> = None;
    if let Some(frame) = frame {
        frame.each_hold(|hold| {
            let outer = outer.get_or_insert(OuterLocks { end: Tick::NEVER, is_out_of_order: false });
            // The `timeout` of a concurrent call in the same transaction may stop when it returns.
            if !hold.is_kept_for_running_call() {
                outer.end = outer.end.min(hold.deadline());
            }
            outer.is_out_of_order |= path < hold.path();
        });
    }

    let until = wait.limit.map_or(Tick::NEVER, |limit| asked + limit);
    match outer {
        // A call with a `wait` of zero makes a single attempt, so there is nothing to shorten.
        Some(outer) if until > asked => outer.shorten(until, wait.is_default, asked),
        _ => until,
    }
}

/// A summary of the locks that a waiting call already holds.
pub(super) struct OuterLocks {
    /// The earliest deadline of the held locks.
    pub(super) end: Tick,
    /// `true` if one of the held paths sorts after the requested path.
    pub(super) is_out_of_order: bool,
}

impl OuterLocks {
    pub(super) fn shorten(&self, until: Tick, is_default: bool, asked: Tick) -> Tick {
        let has_limit = until.min(self.end) != Tick::NEVER;
        if !has_limit || (!is_default && until <= self.end) {
            return until;
        }
        let longest = until.since(asked).min(self.end.since(asked) / 4 * 3);
        if self.is_out_of_order {
            asked + longest.mul_f64(0.75) + jitter(longest.mul_f64(0.15))
        } else {
            asked + longest
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ASKED: Tick = Tick::from_nanos(1_000_000_000);

    /// Returns the number of milliseconds after which a nested call gives up, if the outer lock has
    /// `left` milliseconds left.
    fn gives_up(
        wait: Option<u64>,
        is_default: bool,
        left: Option<u64>,
        is_out_of_order: bool,
    ) -> Option<u128> {
        let after =
            |limit: Option<u64>| limit.map_or(Tick::NEVER, |limit| ASKED + Duration::from_millis(limit));
        let until = OuterLocks { end: after(left), is_out_of_order }.shorten(after(wait), is_default, ASKED);
        (until != Tick::NEVER).then(|| until.since(ASKED).as_millis())
    }

    #[test]
    fn g10_a_wait_ends_before_the_outer_lock_does() {
        for is_default in [true, false] {
            assert_eq!(gives_up(Some(30_000), is_default, Some(4_000), false), Some(3_000));
            assert_eq!(gives_up(None, is_default, Some(4_000), false), Some(3_000));
            assert_eq!(gives_up(Some(30_000), is_default, Some(0), false), Some(0));
        }
    }

    #[test]
    fn g10_a_call_that_locks_out_of_order_times_out_first() {
        let drawn: Vec<_> =
            (0..200).filter_map(|_| gives_up(Some(30_000), true, Some(4_000), true)).collect();
        assert!(drawn.iter().all(|after| (2_250..=2_700).contains(after)), "{drawn:?}");
        assert!(drawn.iter().any(|after| *after != drawn[0]), "all give up at the same moment");
        // A call that requests its locks out of sorted order always gives up before its default
        // wait ends, even if the outer lock has plenty of time left.
        assert!(gives_up(Some(2_000), true, Some(60_000), true) <= Some(1_800));
        assert!(gives_up(Some(2_000), true, None, true) <= Some(1_800));
        assert_eq!(gives_up(Some(2_000), true, None, false), Some(2_000));
    }

    #[test]
    fn g10_an_explicit_wait_is_kept_if_it_can_succeed() {
        for is_out_of_order in [true, false] {
            assert_eq!(gives_up(Some(3_900), false, Some(4_000), is_out_of_order), Some(3_900));
            assert_eq!(gives_up(Some(3_900), false, None, is_out_of_order), Some(3_900));
            assert_eq!(gives_up(None, false, None, is_out_of_order), None, "no limit is no limit");
        }
    }
}
