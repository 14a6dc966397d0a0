//! Decides how many paths of a list a call tries at once.
//!
//! One round trip for each path would make a long list slow. However, a group briefly holds the paths that follow
//! a busy one, and wastes the requests for them. A group is therefore no larger than the series of grants before it.

use std::time::Duration;

use crate::error::Error;

/// The number of paths that a call requests one by one, at its start and after a busy path.
const SMALLEST_GROUP: usize = 8;

/// The most paths in a group. A server should answer all of them within the time limit of one try. If it does not,
/// the call requests its remaining paths one by one.
const LARGEST_GROUP: usize = 64;

/// A try ignores the call's `wait`, and can take up to 2 s (G13). The request that follows it needs another second
/// to tell a silent server from a busy path.
const SHORTEST_WAIT: Duration = Duration::from_secs(3);

/// What a call has learned from its earlier groups.
#[derive(Default)]
pub(super) struct Groups {
    /// The index of the path at which the latest group has failed.
    last_failure: usize,
    /// Whether a try has failed for another reason than a holder. Further tries would only burden the server.
    has_given_up: bool,
}

impl Groups {
    /// Returns the size of the group that starts at the index `next` of `total` paths, or `None` if the call has to
    /// request that path alone.
    pub(super) fn size(&self, next: usize, total: usize, wait_left: Duration) -> Option<usize> {
        let granted = next - self.last_failure;
        let size = granted.min(total - next).min(LARGEST_GROUP);
        let may_try = granted >= SMALLEST_GROUP && wait_left >= SHORTEST_WAIT && !self.has_given_up;
        (may_try && size > 1).then_some(size)
    }

    /// Records that a group has failed at the path with this `index`.
    pub(super) fn on_failure(&mut self, index: usize, error: &Error) {
        self.last_failure = index;
        self.has_given_up = !matches!(error, Error::Busy { .. });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG_WAIT: Duration = Duration::from_secs(30);

    #[test]
    fn groups_grow_with_the_series_of_grants() {
        let sizes = [7, 8, 16, 128, 190, 199].map(|next| Groups::default().size(next, 200, LONG_WAIT));
        assert_eq!(sizes, [None, Some(8), Some(16), Some(64), Some(10), None]);
    }

    #[test]
    fn a_busy_path_starts_a_new_series_and_another_error_ends_the_groups() {
        let mut groups = Groups::default();
        groups.on_failure(50, &Error::for_test("busy"));
        assert_eq!([50, 57, 58].map(|next| groups.size(next, 200, LONG_WAIT)), [None, None, Some(8)]);

        groups.on_failure(60, &Error::for_test("unavailable"));
        assert_eq!(groups.size(100, 200, LONG_WAIT), None);
    }
}
