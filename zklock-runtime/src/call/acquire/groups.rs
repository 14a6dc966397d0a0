//! Decides how many paths of a list a call tries at once.
//!
//! One round trip for each path would make a long list slow. However, a group briefly holds the paths that follow
//! a busy one, and wastes the requests for them. After a list has met a busy path, a group is therefore no larger than
//! the series of grants since that path.
//!
//! The lists of one `Locks` also share a limit, because the requests of other calls wait behind their groups. At that
//! limit, a list requests its next path alone. Waiting instead would let a list that is not polled stop the others.

use std::{
    mem::DropGuard,
    ops::Deref,
    sync::atomic::{AtomicUsize, Ordering},
};

use crate::error::Error;

/// The shortest list that uses groups. A shorter list never holds a path that follows a busy one.
const SHORTEST_LIST: usize = 10;

/// The number of paths that a call requests one by one after a busy path.
const SMALLEST_GROUP: usize = 8;

/// The most paths in all groups of one `Locks`. This leaves room for other calls in each batch of a database or Redis.
/// A server should answer all of them within the time limit of one try. If it does not, the call requests its
/// remaining paths one by one.
const MAX_TRIES: usize = 128;

/// What a call has learned from its earlier groups.
#[derive(Default)]
pub(super) struct Groups {
    /// The index of the path at which the latest group has failed.
    last_failure: Option<usize>,
    /// The error of a try that has failed for another reason than a holder. Further tries would only burden the server.
    fault: Option<Error>,
}

impl Groups {
    /// Returns the size of the group that starts at the index `next` of `total` paths, or `None` if the call has to
    /// request that path alone. `in_flight` counts the paths in the groups of all lists, and includes this group until
    /// the result is dropped.
    pub(super) fn start<'a>(
        &self,
        next: usize,
        total: usize,
        in_flight: &'a AtomicUsize,
    ) -> Option<impl Deref<Target = usize> + use<'a>> {
        let largest = self.last_failure.map_or(MAX_TRIES, |failure| next - failure);
        if total < SHORTEST_LIST || largest < SMALLEST_GROUP || self.fault.is_some() {
            return None;
        }

        let wanted = largest.min(total - next);
        let size_beside = |others: usize| wanted.min(MAX_TRIES - others);
        let add = |others| (size_beside(others) > 1).then(|| others + size_beside(others));
        let others = in_flight.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(DropGuard::new(size_beside(others), |size| _ = in_flight.fetch_sub(size, Ordering::Relaxed)))
    }

    /// Records that a group has failed at the path with this `index`.
    pub(super) fn on_failure(&mut self, index: usize, error: Error) {
        self.last_failure = Some(index);
        self.fault = Some(error).filter(|error| !matches!(error, Error::Busy { .. }));
    }

    /// Returns the error of the try for the path with this `index`, if the server has not answered that try.
    pub(super) fn outage_at(self, index: usize) -> Option<Error> {
        self.fault
            .filter(|error| Some(index) == self.last_failure && matches!(error, Error::Unavailable { .. }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the size of the group at the index `next` of 200 paths, if no other list is running.
    fn size(groups: &Groups, next: usize) -> Option<usize> {
        groups.start(next, 200, &AtomicUsize::new(0)).map(|size| *size)
    }

    #[test]
    fn a_long_list_starts_with_full_groups() {
        let sizes = [1, 129, 198, 199].map(|next| size(&Groups::default(), next));
        assert_eq!(sizes, [Some(128), Some(71), Some(2), None]);
        assert!(Groups::default().start(1, 9, &AtomicUsize::new(0)).is_none());
    }

    #[test]
    fn a_busy_path_starts_a_new_series_and_another_error_ends_the_groups() {
        let mut groups = Groups::default();
        groups.on_failure(50, Error::for_test("busy"));
        assert_eq!([50, 57, 58, 66].map(|next| size(&groups, next)), [None, None, Some(8), Some(16)]);

        groups.on_failure(60, Error::for_test("unavailable"));
        assert_eq!(size(&groups, 100), None);
    }
}
