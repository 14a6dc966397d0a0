//! Helpers that the integration tests share.

#![allow(dead_code, unused_imports, reason = "each test target uses a part of it")]

mod alone;
mod deadline;
mod fuzz;
mod locks_in_database;
mod many;
mod pause;
#[cfg(feature = "sqlx")]
mod problem;
mod register;
#[cfg(feature = "zookeeper")]
mod servers;
mod size;
mod tries;
mod world;

#[cfg(feature = "sqlx")]
pub(crate) use self::problem::Problem;
#[cfg(feature = "zookeeper")]
pub(crate) use self::servers::{chroot, patient};
pub(crate) use self::{
    alone::{alone, is_alone, run_alone},
    deadline::{SOON, queued, soon, until},
    fuzz::{DropAt, Random, poll_times},
    locks_in_database::{LocksInDatabase, also_with_locks_in_database, are_locks_in_database},
    many::hold_many,
    pause::{Pause, Paused, pause},
    register::Register,
    size::size,
    tries::TryUntilAnswered,
    world::{GRACE, World},
};

/// The return type of every test. Returning an error fails the test.
pub(crate) type Outcome<T = ()> = Result<T, Failure>;

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;
