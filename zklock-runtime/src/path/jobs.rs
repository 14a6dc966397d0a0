//! Refuses a second job on one path.
//!
//! The path identifies a job's record, so the second job would find the success of the first, and never run.
//! The record is one number and cannot name its job. A `Locks` therefore sees only the jobs that it calls itself.

use std::{collections::HashMap, fmt, panic::Location};

use crate::{error::Error, path::LockPath, sync::Mutex};

/// The first job that a `Locks` has called on each path. Like the records in the store, the entries stay.
#[derive(Default)]
pub(crate) struct JobPaths(Mutex<HashMap<LockPath, JobName>>);

/// Identifies a job in the program.
#[derive(Clone, Copy)]
pub(crate) struct JobName {
    pub(crate) function: &'static str,
    /// The position of the attribute or of `once_per`, if `function` is ambiguous. The methods of a module's types
    /// can share a name, and so do the closures of a function.
    pub(crate) location: Option<&'static Location<'static>>,
}

impl JobPaths {
    /// Gives `path` to `job`, or fails if another job has it.
    pub(crate) fn claim(&self, path: &LockPath, job: JobName) -> Result<(), Error> {
        let first = *self.0.lock().entry(path.clone()).or_insert(job);
        if first.is_same(job) {
            return Ok(());
        }
        Err(Error::config(format!(
            "job \"{path}\" belongs to {first}, so {job} would find that job's record and not run; give each job a \
             path of its own. If both are one job, call one function in both places, or give their locks the same \
             name with `.function(..)`"
        )))
    }
}

impl JobName {
    fn is_same(self, other: Self) -> bool {
        self.function == other.function
            && self.location.zip(other.location).is_none_or(|(ours, theirs)| ours == theirs)
    }
}

impl fmt::Display for JobName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "`{}`", self.function)?;
        self.location.map_or(Ok(()), |location| write!(formatter, " at {location}"))
    }
}
