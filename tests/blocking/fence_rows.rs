//! A blocking call waits at its fence row, and advances that row, without the runtime of the pool.

use std::time::Duration;

use zklock::{
    Error, Locks,
    sqlx::{self, PgConnection, postgres::PgPoolOptions},
    zk_lock,
};
use zklock_fixtures::{Outcome, PATIENCE, empty, until, with_long_limits};

#[zk_lock(path = "/fenced/{id}", locks = locks, until_commit = tx)]
async fn debit(locks: &Locks, id: u32, tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/fenced/{id}", locks = locks, timeout = "none", wait = wait, blocking)]
fn credit(locks: &Locks, id: u32, wait: Option<Duration>) -> Result<(), Error> {
    Ok(())
}

/// Each blocking call stops the only thread that drives the pool's connections. The pool sends no ping, because a
/// ping on such a connection succeeds only now and then, if its reply arrives before the first read.
#[tokio::test]
async fn g04_a_blocking_call_takes_part_in_the_fence() -> Outcome {
    let pool = PgPoolOptions::new().test_before_acquire(false).connect(&empty::postgres().await?.0).await?;
    let locks = with_long_limits("memory:").pool(pool.clone()).await?;
    let mut tx = pool.begin().await?;
    debit(&locks, 1, &mut tx).await?;

    let busy = credit(&locks, 1, Some(Duration::ZERO));
    assert!(matches!(busy, Err(Error::Busy { .. })), "{busy:?}");
    tx.commit().await?;

    let writer = async || -> sqlx::Result<Vec<u8>> {
        sqlx::query_scalar("SELECT writer FROM zklock_fence WHERE path = '/fenced/1'").fetch_one(&pool).await
    };
    let before = writer().await?;
    until("an idle connection", async || pool.num_idle() > 0).await?;
    credit(&locks, 1, None)?;
    // The call waits only briefly for its release. This wait keeps the thread blocked too.
    assert!(zklock::blocking::wait(locks.flush(PATIENCE)));
    assert_ne!(writer().await?, before);
    Ok(())
}
