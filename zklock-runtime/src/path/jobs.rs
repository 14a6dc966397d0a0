//! Gives each path one job, and each scheduled job one pattern.
//!
//! The path identifies a job's record, so the second job would find the success of the first, and never run.
//! The record is one number and cannot name its job. A `Locks` therefore sees only the jobs that it calls itself.
//!
//! A second pattern would divide that record's time differently, and so repeat or skip runs.

use std::{collections::HashMap, fmt, time::Duration};

use crate::{error::Error, function_id::FunctionId, logging::log, path::LockPath, sync::Mutex};

/// The first job that a `Locks` has called on each path. Like the records in the store, the entries stay.
#[derive(Default)]
pub(crate) struct JobPaths(Mutex<HashMap<LockPath, Entry>>);

struct Entry {
    job: FunctionId,
    /// The times with which the job was scheduled.
    timing: Option<Timing>,
    /// Whether the log has reported a call with other times.
    has_warned: bool,
}

/// When a job is due, as the user has written it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Timing {
    OncePer(Duration),
    #[cfg(feature = "cron")]
    Cron {
        pattern: String,
        zone: String,
    },
}

impl JobPaths {
    /// Gives `path` to `job`, or fails if another job has it.
    pub(crate) fn claim(&self, path: &LockPath, job: FunctionId) -> Result<(), Error> {
        let entry = Entry { job, timing: None, has_warned: false };
        let first = self.0.lock().entry(path.clone()).or_insert(entry).job;
        if first.is_same(job) {
            return Ok(());
        }

        let advice = if first.has_same_source(job) {
            "give each type a path of its own, as in `path = LockPath::from_segments([\"jobs\", T::NAME])`. If the \
             type does not matter, annotate a free function that takes `impl Trait` instead"
        } else {
            "give each job a path of its own. If both are one job, call one function in both places, or give their \
             locks the same name with `.function(..)`"
        };
        Err(Error::config(format!(
            "job \"{path}\" belongs to {first}, so {job} would find that job's record and not run; {advice}"
        )))
    }

    /// Fixes the times of the job that has claimed `path`, or fails if that job is scheduled with other times.
    pub(crate) fn fix_timing(&self, path: &LockPath, timing: &Timing) -> Result<(), Error> {
        let mut entries = self.0.lock();
        match entries.get_mut(path).map(|entry| entry.timing.get_or_insert_with(|| timing.clone())) {
            Some(first) if first != timing => Err(Error::config(format!(
                "job \"{path}\" is already scheduled with {first}, so it cannot also have {timing}; write one pattern \
                 for all its times, as in `0 3,15 * * *`, or give each pattern a path of its own"
            ))),
            _ => Ok(()),
        }
    }

    /// Returns the times for a call on `path` whose options say `written`.
    pub(crate) fn timing_of(&self, path: &LockPath, written: Timing) -> Timing {
        let mut entries = self.0.lock();
        let Some(Entry { timing: Some(fixed), has_warned, .. }) = entries.get_mut(path) else {
            return written;
        };
        let fixed = fixed.clone();
        let must_warn = fixed != written && !std::mem::replace(has_warned, true);
        drop(entries);

        if must_warn {
            log!(warn: %path, scheduled = %fixed, ignored = %written, "this job keeps the times with which it was \
                scheduled; restart the service to change them");
        }
        fixed
    }
}

impl fmt::Display for Timing {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OncePer(period) => write!(formatter, "a period of {period:?}"),
            #[cfg(feature = "cron")]
            Self::Cron { pattern, zone } => write!(formatter, "`{pattern}` in {zone}"),
        }
    }
}
