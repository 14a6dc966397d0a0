//! Increments that take their lock inside a transaction that is already open.

use zklock::sqlx::{Connection as _, PgConnection};
use zklock::{Error, Guard, zk_lock};

use super::failure::Failure;
use super::runner::{Runner, counter, write_counter};
use super::work::{HOLD, Nesting, WAIT, Work, path};
use crate::torture::event::What;
use crate::torture::log::now;

pub(super) async fn run(runner: &Runner, work: &Work) -> Result<(), Failure> {
    if matches!(work.nesting, Some(Nesting::Joined | Nesting::Reentered)) {
        let task = work.op.rsplit_once('-').map_or("", |(task, _)| task);
        return Box::pin(outer(runner, work, task)).await;
    }
    if !runner.has_takeover {
        return Box::pin(without_lock(runner, work)).await;
    }

    // A fault can swallow any reply. sqlx would wait for it forever, even after this operation ends.
    let limited = tokio::time::timeout(WAIT + 2 * HOLD + work.commit_delay, async {
        let mut connection = runner.pool.acquire().await?;
        connection.close_on_drop();
        let mut tx = connection.begin().await?;
        increment_and_pause(runner, work, &mut tx).await?;
        tx.commit().await.map_err(|error| Failure::Unknown(error.to_string()))
    });
    limited.await.unwrap_or_else(|elapsed| Err(Failure::Unknown(elapsed.to_string())))
}

/// Replaces the application's transaction, which cannot hold the locks of another store.
#[zklock::transactional(timeout = "2s", wait = WAIT, locks = runner.locks)]
async fn without_lock(runner: &Runner, work: &Work, #[tx] tx: &mut PgConnection) -> Result<(), Failure> {
    increment_and_pause(runner, work, tx).await
}

async fn increment_and_pause(runner: &Runner, work: &Work, tx: &mut PgConnection) -> Result<(), Failure> {
    if work.nesting == Some(Nesting::UntilCommit) {
        Box::pin(increment_until_commit(runner, work, tx)).await?;
    } else {
        Box::pin(joined_with_wait(runner, work, tx)).await?;
    }

    tokio::time::sleep(work.commit_delay).await;
    Ok(())
}

#[zk_lock(path = "/outer/{task}", timeout = "1500ms", wait = "3s", locks = runner.locks, transactional)]
async fn outer(runner: &Runner, work: &Work, task: &str, #[tx] tx: &mut PgConnection) -> Result<(), Failure> {
    if work.nesting == Some(Nesting::Reentered) {
        keep(runner, work, tx).await?;
    }
    joined(runner, work, &mut *tx).await?;
    // If the inner lock were free by now, the next holder would miss the increment.
    tokio::time::sleep(work.step).await;
    Ok(())
}

#[zk_lock(path = path(work), locks = runner.locks, until_commit = tx)]
async fn keep(runner: &Runner, work: &Work, tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = path(work), timeout = HOLD, locks = runner.locks, transactional)]
async fn joined(
    runner: &Runner,
    work: &Work,
    #[guard] guard: &Guard,
    #[tx(join)] tx: &mut PgConnection,
) -> Result<(), Failure> {
    runner.increment(work, guard, tx).await
}

#[zk_lock(path = path(work), timeout = HOLD, wait = WAIT, locks = runner.locks, transactional)]
async fn joined_with_wait(
    runner: &Runner,
    work: &Work,
    #[guard] guard: &Guard,
    #[tx(join)] tx: &mut PgConnection,
) -> Result<(), Failure> {
    runner.increment(work, guard, tx).await
}

async fn increment_until_commit(runner: &Runner, work: &Work, tx: &mut PgConnection) -> Result<(), Failure> {
    let token = runner.locks.mutex(work.path).timeout(HOLD).wait(WAIT).until_commit(tx).await?;
    let token = format!("{}/{token}", token.ensemble());
    runner.log.append(now(), &work.op, What::Granted { token: token.clone() });
    let value = counter(&mut *tx, work.path).await? + 1;
    // The server reports an overrun as a lost connection, for which the history would need a fault.
    tokio::time::sleep(work.step.min(HOLD / 10)).await;
    write_counter(tx, work, value, &token).await?;
    work.ending.result()
}
