//! The protocol between the benchmark and a contestant's process. The benchmark sends a command as
//! one line of words, and the contestant replies with one line of JSON.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// A command for a contestant. The Java and Python peers parse the same text format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Acquire and release locks for `millis` milliseconds. The reply is [`Cycles`].
    Cycles { shape: Shape, tasks: usize, millis: u64 },
    /// Take turns with other processes in holding one lock. Task `i` starts at `start + i *
    /// stride`, and all tasks stop at `end`, measured on the shared clock. The reply is [`Holds`].
    Holds { tasks: usize, hold_micros: u64, start: u64, stride: u64, end: u64 },
    /// Acquire the lock that the waiters of `Queue` will wait for.
    Hold,
    /// Release the lock acquired by `Hold`.
    Release,
    /// Start `tasks` waiters, each of which releases the lock as soon as it is granted.
    Queue { tasks: usize },
    /// Reply once all waiters have held and released the lock.
    Drained,
    /// Acquire `locks` different locks and keep them. The reply is [`Kept`].
    Keep { locks: usize },
    /// Release the locks acquired by `Keep`.
    Unkeep,
}

/// The paths that the tasks of [`Order::Cycles`] lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Each task repeatedly locks its own path.
    Own,
    /// All tasks lock the same path.
    Shared,
    /// Each cycle locks a path that has never been used.
    Cold,
    /// Like `Own`, but each cycle starts only after all earlier requests have completed.
    Idle,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Cycles {
    pub(crate) count: u64,
    /// The duration of the run in nanoseconds, until the last release completed.
    pub(crate) nanos: u64,
    /// The median time from the call to the grant, in nanoseconds.
    pub(crate) acquire_p50: u64,
    pub(crate) acquire_p99: u64,
    /// Whether the grants were in FIFO order, or `None` if the lock does not expose its order.
    #[serde(default)]
    pub(crate) in_order: Option<bool>,
}

/// The grant time and the release time of each hold.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Holds {
    pub(crate) holds: Vec<(u64, u64)>,
}

/// The resident set size in bytes before and after the locks were acquired.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Kept {
    pub(crate) before: u64,
    pub(crate) after: u64,
}

/// A reply that only confirms that the command has completed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Done {}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Failed {
    pub(crate) error: String,
}

/// The paths that the workloads lock, relative to the contestant's chroot.
pub(crate) const SHARED_PATH: &str = "/shared";
pub(crate) const DRAINED_PATH: &str = "/drained";
pub(crate) const COLD_FOLDER: &str = "/cold";

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cycles { shape, tasks, millis } => write!(f, "cycles {} {tasks} {millis}", shape.word()),
            Self::Holds { tasks, hold_micros, start, stride, end } => {
                write!(f, "holds {tasks} {hold_micros} {start} {stride} {end}")
            }
            Self::Hold => f.write_str("hold"),
            Self::Release => f.write_str("release"),
            Self::Queue { tasks } => write!(f, "queue {tasks}"),
            Self::Drained => f.write_str("drained"),
            Self::Keep { locks } => write!(f, "keep {locks}"),
            Self::Unkeep => f.write_str("unkeep"),
        }
    }
}

impl FromStr for Order {
    type Err = anyhow::Error;

    fn from_str(line: &str) -> Result<Self, Self::Err> {
        let words: Vec<_> = line.split_whitespace().collect();
        Ok(match words[..] {
            ["cycles", shape, tasks, millis] => Self::Cycles {
                shape: Shape::from_word(shape)?,
                tasks: tasks.parse()?,
                millis: millis.parse()?,
            },
            ["holds", tasks, hold, start, stride, end] => Self::Holds {
                tasks: tasks.parse()?,
                hold_micros: hold.parse()?,
                start: start.parse()?,
                stride: stride.parse()?,
                end: end.parse()?,
            },
            ["hold"] => Self::Hold,
            ["release"] => Self::Release,
            ["queue", tasks] => Self::Queue { tasks: tasks.parse()? },
            ["drained"] => Self::Drained,
            ["keep", locks] => Self::Keep { locks: locks.parse()? },
            ["unkeep"] => Self::Unkeep,
            _ => anyhow::bail!("unknown command '{line}'"),
        })
    }
}

impl Shape {
    fn word(self) -> &'static str {
        match self {
            Self::Own => "own",
            Self::Shared => "shared",
            Self::Cold => "cold",
            Self::Idle => "idle",
        }
    }

    fn from_word(word: &str) -> anyhow::Result<Self> {
        let shapes = [Self::Own, Self::Shared, Self::Cold, Self::Idle];
        shapes
            .into_iter()
            .find(|shape| shape.word() == word)
            .ok_or_else(|| anyhow::anyhow!("unknown shape '{word}'"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_is_read_as_it_was_written() {
        let orders = [
            Order::Cycles { shape: Shape::Own, tasks: 64, millis: 2_000 },
            Order::Cycles { shape: Shape::Cold, tasks: 1, millis: 5 },
            Order::Holds { tasks: 25, hold_micros: 1_000, start: 7, stride: 8, end: u64::MAX },
            Order::Hold,
            Order::Release,
            Order::Queue { tasks: 125 },
            Order::Drained,
            Order::Keep { locks: 10_000 },
            Order::Unkeep,
        ];
        for order in orders {
            assert_eq!(order.to_string().parse::<Order>().unwrap(), order);
        }
        assert!("cycles round 1 1".parse::<Order>().is_err());
        assert!("dance".parse::<Order>().is_err());
    }
}
