//! Runs a body once per period, as a layer over the fair mutex.
//!
//! 1. `check` refuses an invalid request, and `path::jobs` a second job on one path.
//! 2. `start` reads the job's record without the lock, which is enough for most calls that have
//!    nothing to do. Otherwise it takes the mutex, reads again, and stores the start of a run.
//! 3. `run` stores the outcome after the body has returned, and releases the mutex.
//!
//! `progress` lets the command continue a call after it has disconnected for a while.
//!
//! `rules` makes the decisions, and `simulation` tests them. Every write is a compare-and-set, so a
//! holder that has lost its lock cannot overwrite a later run. A body that does not return stores
//! nothing, and the next holder concludes from the missing outcome that the run was interrupted.

mod check;
mod progress;
mod rules;
mod run;
#[cfg(test)]
mod simulation;
mod start;

pub(crate) use self::start::start;
pub use self::{progress::JobCall, run::JobRun};
