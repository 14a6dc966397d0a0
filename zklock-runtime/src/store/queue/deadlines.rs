//! The times at which the waiting calls of a process give up. The driver polls before each of them.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    mem::DropGuard,
};

use crate::{background::clock::Tick, sync::Mutex};

/// Counts the waiting calls for each deadline.
#[derive(Debug, Default)]
pub(super) struct Deadlines(Mutex<BTreeMap<Tick, usize>>);

impl Deadlines {
    /// Lists the deadline `until` for as long as the returned value exists.
    pub(super) fn register(&self, until: Tick) -> impl Drop {
        *self.0.lock().entry(until).or_default() += 1;
        DropGuard::new(until, |until| {
            if let Entry::Occupied(mut calls) = self.0.lock().entry(until) {
                *calls.get_mut() -= 1;
                if *calls.get() == 0 {
                    calls.remove();
                }
            }
        })
    }

    /// Returns the first deadline after `time`. A call whose task is not polled keeps an earlier one listed.
    pub(super) fn first_after(&self, time: Tick) -> Tick {
        self.0.lock().range(time..).next().map_or(Tick::NEVER, |(until, _)| *until)
    }
}
