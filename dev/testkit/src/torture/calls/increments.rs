//! Increments that begin a transaction of their own, with one function for each kind of lock.

use zklock::sqlx::PgConnection;
use zklock::{Guard, zk_lock};

use super::failure::Failure;
use super::runner::Runner;
use super::work::{TTL, Work, path};

#[zk_lock(path = path(work), timeout = "1s", wait = "3s", locks = runner.locks, transactional)]
pub(super) async fn fairly(
    runner: &Runner,
    work: &Work,
    #[guard] guard: &Guard,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Failure> {
    runner.increment(work, guard, tx).await
}

#[zk_lock(path = path(work), fair = false, timeout = "1s", wait = "3s", locks = runner.locks, transactional)]
pub(super) async fn unfairly(
    runner: &Runner,
    work: &Work,
    #[guard] guard: &Guard,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Failure> {
    runner.increment(work, guard, tx).await
}

#[zk_lock(path = path(work), write, timeout = "1s", wait = "3s", locks = runner.locks, transactional)]
pub(super) async fn as_writer(
    runner: &Runner,
    work: &Work,
    #[guard] guard: &Guard,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Failure> {
    runner.increment(work, guard, tx).await
}

#[zk_lock(path = path(work), ttl = TTL, timeout = "1s", wait = "3s", locks = runner.locks, transactional)]
pub(super) async fn with_ttl(
    runner: &Runner,
    work: &Work,
    #[guard] guard: &Guard,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Failure> {
    runner.increment(work, guard, tx).await
}
