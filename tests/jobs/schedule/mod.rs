//! `Locks::schedule` calls a job whenever it is due, or says why it cannot.

mod calendar;
mod every_store;
mod failures;
#[cfg(feature = "_all-tests")]
mod idle;
mod refusals;
mod times;

use std::{
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use zklock::{__private, Guard, LockPath, Locks};
use zklock_fixtures::Outcome;

/// What the runs of a job have noted.
#[derive(Clone, Default)]
struct Runs(Arc<Mutex<Vec<u64>>>);

impl Runs {
    fn push(&self, value: u64) {
        self.0.lock().unwrap().push(value);
    }

    /// Notes the start of the run's period, in seconds since 1970.
    fn push_period(&self, guard: &Guard) {
        self.push(guard.period_start().unwrap().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs());
    }

    fn all(&self) -> Vec<u64> {
        self.0.lock().unwrap().clone()
    }
}

/// Does what `zklock jobs --reset` does.
pub(crate) async fn reset(locks: &Locks, path: &str) -> Outcome {
    let stored = __private::read_job(&locks.admin(), &LockPath::new(path)?).await?.ok_or("no such job")?;
    let guard = locks.mutex(path).timeout(Duration::from_mins(1)).acquire().await?;
    assert!(__private::reset_job(&guard, stored).await?);
    Ok(guard.release().await?)
}
