//! The paths under which a store keeps the moment of a job's first scheduling, and the hash of its pattern.
//!
//! Each path is a sibling of the job's, such as `/jobs/close {scheduled}`. No lock or job can have it, because a valid
//! path has no braces. With the suffix, the longest path still fits into the 512 bytes of a key.

use super::LockPath;

const SUFFIX: &str = " {scheduled}";
const PATTERN_SUFFIX: &str = " {pattern}";

/// Returns the path of the moment for the job at `job`.
pub(crate) fn of(job: &LockPath) -> LockPath {
    LockPath(format!("{job}{SUFFIX}").into())
}

/// Returns the path of the hash for the job at `job`.
pub(crate) fn pattern_of(job: &LockPath) -> LockPath {
    LockPath(format!("{job}{PATTERN_SUFFIX}").into())
}

/// Returns the job to which `path` belongs, or `None` if `path` is itself the path of a job.
pub(crate) fn job_of(path: &str) -> Option<&str> {
    path.strip_suffix(SUFFIX).or_else(|| path.strip_suffix(PATTERN_SUFFIX))
}
