//! Increments that take their lock inside a transaction that is already open.

use std::time::Duration;

use zklock::sqlx::{Connection as _, PgConnection, PgTransaction};
use zklock::{Error, Guard, zk_lock};

use super::event::What;
use super::log::now;
use super::random::Random;
use super::work::{Failure, HOLD, Runner, WAIT, Work, counter, path, write_counter};

/// The path on which every operation has a fenced transaction. If the locks are in another store,
/// a transaction that an operation has begun itself excludes only such operations.
pub(super) const FENCED: (&str, bool) = ("/fenced", true);

/// How an operation takes its lock inside a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Nesting {
    /// A call joins the transaction of an outer call.
    Joined,
    /// A call with the bare `until_commit` takes the lock and returns. A joined call then re-enters
    /// the kept lock.
    Reentered,
    /// `Lock::until_commit` locks the path in a transaction that the operation has begun itself.
    UntilCommit,
    /// A call joins a transaction that the operation has begun itself.
    InApplication,
}

impl Nesting {
    /// Draws the nesting for an increment of `path`, or `None` for a call with its own transaction.
    pub(super) fn draw(path: &str, random: &mut Random) -> Option<Self> {
        match random.between(0, 8) {
            0 => Some(Self::Joined),
            1 => Some(Self::Reentered),
            2..5 if path == FENCED.0 => Some(Self::UntilCommit),
            5..7 if path == FENCED.0 => Some(Self::InApplication),
            _ => None,
        }
    }

    /// Returns the end of the operation's id, by which the logs and the summary recognize it.
    pub(super) fn suffix(self) -> &'static str {
        match self {
            Self::Joined | Self::Reentered => "n",
            Self::UntilCommit => "u",
            Self::InApplication => "j",
        }
    }

    /// Draws how long an operation keeps its own transaction open after the increment. Only the fence row
    /// then makes other calls wait. The longest delay stays below the limit for an idle transaction.
    pub(super) fn draw_commit_delay(random: &mut Random) -> Duration {
        Duration::from_millis(if random.percent(50) { random.between(150, 600) } else { 0 })
    }
}

pub(super) async fn run(runner: &Runner, work: &Work) -> Result<(), Failure> {
    if matches!(work.nesting, Some(Nesting::Joined | Nesting::Reentered)) {
        let task = work.op.rsplit_once('-').map_or("", |(task, _)| task);
        return Box::pin(outer(runner, work, task)).await;
    }
    // A fault can swallow any reply. sqlx would wait for it forever, even after this operation ends.
    let limited = tokio::time::timeout(WAIT + 2 * HOLD + work.commit_delay, async {
        let mut connection = runner.pool.acquire().await?;
        connection.close_on_drop();
        let mut tx = connection.begin().await?;
        if work.nesting == Some(Nesting::UntilCommit) {
            increment_until_commit(runner, work, &mut tx).await?;
        } else {
            Box::pin(in_application(runner, work, &mut tx)).await?;
        }
        tokio::time::sleep(work.commit_delay).await;
        tx.commit().await.map_err(|error| Failure::Unknown(error.to_string()))
    });
    limited.await.unwrap_or_else(|elapsed| Err(Failure::Unknown(elapsed.to_string())))
}

#[zk_lock(path = "/outer/{task}", timeout = "1500ms", wait = "3s", locks = runner.locks, transactional)]
async fn outer(runner: &Runner, work: &Work, task: &str, #[tx] tx: &mut PgConnection) -> Result<(), Failure> {
    if work.nesting == Some(Nesting::Reentered) {
        keep(runner, work).await?;
    }
    joined(runner, work, tx).await?;
    // If the inner lock were free by now, the next holder would miss the increment.
    tokio::time::sleep(work.step).await;
    Ok(())
}

#[zk_lock(path = path(work), locks = runner.locks, until_commit)]
async fn keep(runner: &Runner, work: &Work) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = path(work), timeout = HOLD, locks = runner.locks, transactional(pool = outer))]
async fn joined(
    runner: &Runner,
    work: &Work,
    outer: &mut PgConnection,
    #[guard] guard: &Guard,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Failure> {
    runner.increment(work, guard, tx).await
}

#[zk_lock(path = path(work), timeout = HOLD, wait = WAIT, locks = runner.locks, transactional(pool = outer))]
async fn in_application(
    runner: &Runner,
    work: &Work,
    outer: &mut PgConnection,
    #[guard] guard: &Guard,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Failure> {
    runner.increment(work, guard, tx).await
}

async fn increment_until_commit(
    runner: &Runner,
    work: &Work,
    tx: &mut PgTransaction<'_>,
) -> Result<(), Failure> {
    let token = runner.locks.mutex(work.path).timeout(HOLD).wait(WAIT).until_commit(tx).await?;
    let token = format!("{}/{token}", token.ensemble());
    runner.log.append(now(), &work.op, What::Granted { token: token.clone() });
    let value = counter(&mut **tx, work.path).await? + 1;
    // The server reports an overrun as a lost connection, for which the history would need a fault.
    tokio::time::sleep(work.step.min(HOLD / 10)).await;
    write_counter(tx, work, value, &token).await?;
    work.ending.result()
}
