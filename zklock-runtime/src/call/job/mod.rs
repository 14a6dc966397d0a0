//! Runs a body once per period, as a layer over the fair mutex.
//!
//! 1. `check` refuses an invalid request, and `path::jobs` a second job on one path.
//! 2. `start` reads the job's record without the lock, which is enough for most calls that have
//!    nothing to do. Otherwise it takes the mutex, reads again, and stores the start of a run.
//! 3. `run` stores the outcome in that `record` after the body has returned, and releases the mutex.
//!    `transactional` puts a transaction with the period's key around the body.
//!
//! The store's clock decides whether a job is due, because one host's wrong clock could otherwise stop it. A call belongs
//! to the period in which it was made, or standbys would repeat a long run. The start and the outcome are each stored by
//! compare-and-set, and a start without an outcome means an interrupted run.
//!
//! `period` and `cron` divide time into periods, and `due` and `calendar` give each period a date. `schedule` is the
//! task that calls a job when it is due. It talks to that call through a `ticket`, and skips the periods before the
//! job's `first_scheduling`. `report` logs the next times, and the late and missing runs.
//!
//! `progress` lets the command continue a call after it has disconnected for a while.
//!
//! `rules` makes the decisions, and `simulation` tests them. Every write is a compare-and-set, so a
//! holder that has lost its lock cannot overwrite a later run. A body that does not return stores
//! nothing, and the next holder concludes from the missing outcome that the run was interrupted.

#[cfg(feature = "cron")]
mod calendar;
mod check;
#[cfg(feature = "cron")]
mod cron;
mod due;
mod first_scheduling;
mod period;
mod progress;
mod record;
mod report;
mod rules;
mod run;
mod schedule;
#[cfg(test)]
mod simulation;
mod start;
mod ticket;
#[cfg(feature = "sqlx")]
pub(crate) mod transactional;

pub use self::{due::Due, progress::JobCall, rules::JobKind, run::JobRun};
pub(crate) use self::{
    schedule::{Function, Schedule},
    start::start,
};
pub(crate) use crate::path::jobs::Timing;
