//! The fixtures that zklock's integration tests share. `zklock-testkit` starts the servers and injects
//! the faults, and this crate has the helpers that use zklock's API or the test harness.

#![allow(clippy::missing_panics_doc, reason = "a fixture fails its test by panicking")]

mod alone;
mod builders;
pub mod child;
mod deadline;
pub mod empty;
mod fuzz;
mod locks_in_database;
pub mod log;
mod many;
mod pause;
mod problem;
mod register;
mod size;
mod tries;
mod world;

pub use self::{
    alone::{alone, is_alone, run_alone},
    builders::{patient, with_long_limits},
    deadline::{PATIENCE, SOON, queued, soon, until},
    empty::chroot,
    fuzz::{DropAt, Random, poll_times},
    locks_in_database::{LocksInDatabase, are_locks_in_database},
    many::hold_many,
    pause::{Pause, Paused, pause},
    problem::Problem,
    register::Register,
    size::size,
    tries::TryUntilAnswered,
    world::{GRACE, World},
};

/// The return type of a test. Returning an error fails the test.
pub type Outcome<T = ()> = Result<T, Failure>;

/// Any error that fails a test.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
