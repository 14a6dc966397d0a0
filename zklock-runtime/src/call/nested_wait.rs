//! How long a call waits for a lock while it is inside of others.

use std::time::Duration;

use uuid::Uuid;

use crate::{background::clock::Tick, call::chain::Frame, path::LockPath};

/// How long a call is ready to wait.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    /// `None` for no limit.
    pub(crate) limit: Option<Duration>,
    /// The default of the `Locks`; else the call itself says so.
    pub(crate) is_default: bool,
}

/// When a call in the chain `frame` that asked for `path` at `asked` gives up.
///
/// Processes that take locks in opposite orders wait for each other, and none of them can see the circle. Two rules end it:
///
/// - The wait ends while the outer lock still has a quarter of its time: enough to roll back and to release it, so that
///   somebody else in the circle goes on. A wait that the call itself names is kept where it ends before the outer lock does.
/// - A call that holds a path which sorts behind the one it asks for gives up earlier. Each circle has such a call, and one
///   that is not, unless calls hold several locks: the random part is for those.
pub(crate) fn wait_until(wait: Wait, asked: Tick, path: &LockPath, frame: Option<&Frame>) -> Tick {
    let mut outer: Option<Outer> = None;
    if let Some(frame) = frame {
        frame.each_hold(|hold| {
            let outer = outer.get_or_insert(Outer { end: Tick::NEVER, is_against_order: false });
            outer.end = outer.end.min(hold.deadline());
            outer.is_against_order |= path < hold.path();
        });
    }
    let until = wait.limit.map_or(Tick::NEVER, |limit| asked + limit);
    match outer {
        // A single try is no wait.
        Some(outer) if until > asked => outer.shorten(until, wait.is_default, asked),
        _ => until,
    }
}

/// The locks that a waiting call is in.
struct Outer {
    /// When the first of them ends.
    end: Tick,
    /// One of their paths sorts behind the one that is asked for.
    is_against_order: bool,
}

impl Outer {
    fn shorten(&self, until: Tick, is_default: bool, asked: Tick) -> Tick {
        let has_limit = until.min(self.end) != Tick::NEVER;
        if !has_limit || (!is_default && until <= self.end) {
            return until;
        }
        let most = until.since(asked).min(self.end.since(asked) / 4 * 3);
        asked + if self.is_against_order { most.mul_f64(drawn(0.75, 0.9)) } else { most }
    }
}

fn drawn(from: f64, to: f64) -> f64 {
    let [random, ..] = Uuid::new_v4().into_bytes();
    from + (to - from) * f64::from(random) / 255.0
}

#[cfg(test)]
mod tests {
    use super::*;

    const ASKED: Tick = Tick::from_nanos(1_000_000_000);

    /// After how many milliseconds a call gives up that is inside of a lock with `left` more milliseconds.
    fn gives_up(
        wait: Option<u64>,
        is_default: bool,
        left: Option<u64>,
        is_against_order: bool,
    ) -> Option<u128> {
        let after =
            |limit: Option<u64>| limit.map_or(Tick::NEVER, |limit| ASKED + Duration::from_millis(limit));
        let until = Outer { end: after(left), is_against_order }.shorten(after(wait), is_default, ASKED);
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
    fn g10_who_asks_against_the_order_gives_up_first() {
        let drawn: Vec<_> =
            (0..200).filter_map(|_| gives_up(Some(30_000), true, Some(4_000), true)).collect();
        assert!(drawn.iter().all(|after| (2_250..=2_700).contains(after)), "{drawn:?}");
        assert!(drawn.iter().any(|after| *after != drawn[0]), "all give up at the same moment");
        // Also where the wait is shorter than what the outer lock has left.
        assert!(gives_up(Some(2_000), true, Some(60_000), true) <= Some(1_800));
        assert!(gives_up(Some(2_000), true, None, true) <= Some(1_800));
        assert_eq!(gives_up(Some(2_000), true, None, false), Some(2_000));
    }

    #[test]
    fn g10_a_wait_that_the_call_names_is_kept_where_it_can_succeed() {
        for is_against_order in [true, false] {
            assert_eq!(gives_up(Some(3_900), false, Some(4_000), is_against_order), Some(3_900));
            assert_eq!(gives_up(Some(3_900), false, None, is_against_order), Some(3_900));
            assert_eq!(gives_up(None, false, None, is_against_order), None, "no limit is no limit");
        }
    }
}
