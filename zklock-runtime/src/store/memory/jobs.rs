//! Keeps the records of jobs in memory.

use std::{collections::HashMap, time::UNIX_EPOCH};

use crate::{
    background::clock::{Clock, Tick},
    path::LockPath,
    store::job::{JobReply, JobRequest, millis},
};

pub(super) struct Jobs {
    records: HashMap<LockPath, i64>,
    /// The time that a test clock reports as the start of 1970. Every period begins then, so a test
    /// does not depend on the time of day.
    created: Tick,
}

impl Jobs {
    pub(super) fn new(clock: &Clock) -> Self {
        Self { records: HashMap::new(), created: clock.now() }
    }

    pub(super) fn exchange(&mut self, request: &JobRequest, clock: &Clock) -> JobReply {
        let JobRequest { path, change, .. } = request;
        if let Some(change) = change.filter(|change| change.applies_to(self.stored(path))) {
            self.records.insert(path.clone(), change.to);
        }
        let sent = clock.now();
        let now = match clock {
            Clock::System => UNIX_EPOCH.elapsed().unwrap_or_default(),
            Clock::Test(_) => sent.since(self.created),
        };
        JobReply { stored: self.stored(path), now: millis(now), sent }
    }

    pub(super) fn list(&self, prefix: &str) -> Vec<(String, i64)> {
        let matching = self.records.iter().filter(|(path, _)| path.as_str().starts_with(prefix));
        matching.map(|(path, stored)| (path.to_string(), *stored)).collect()
    }

    pub(super) fn stored(&self, path: &LockPath) -> Option<i64> {
        self.records.get(path).copied()
    }
}
