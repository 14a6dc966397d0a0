//! Tests that the application cannot commit the writes of a joined call whose lock has ended just after its body.

use std::time::Duration;

use anyhow::{Result, bail};
use zklock::{Error, Locks, TestClock, may_have_committed, zk_lock};
use zklock_fixtures::with_long_limits;

use super::{
    Connection, empty_database,
    inner::{copies, create_tables, insert},
};

const TIMEOUT: Duration = Duration::from_hours(1);

/// The entry that the application writes before its call.
const OUTER: i64 = 1;

/// The entry that the body writes.
const INNER: i64 = 2;

#[zk_lock(path = "/account", timeout = TIMEOUT, locks = locks, transactional(pool = outer, commit_if = overrun))]
async fn finish_late(
    locks: &Locks,
    clock: TestClock,
    outer: &mut Connection,
    #[tx] tx: &mut Connection,
) -> Result<TestClock> {
    insert(tx, INNER).await?;
    Ok(clock)
}

/// Lets the `timeout` pass after the body has returned, and then asks for a commit.
fn overrun(result: &Result<TestClock>) -> bool {
    result.as_ref().inspect(|clock| clock.advance(TIMEOUT)).is_ok()
}

#[tokio::test]
async fn g06_a_joined_call_is_undone_if_its_timeout_passes_just_after_its_body() -> Result<()> {
    let (url, _owner) = empty_database().await?;
    let pool = create_tables(&url).await?;
    let clock = TestClock::new();
    let locks = with_long_limits("memory:").test_clock(&clock).pool(pool.clone()).await?;

    // On a slow machine, the call may stop waiting for its rollback. The application must then give up.
    for _ in 0..20 {
        let mut outer = pool.begin().await?;
        insert(&mut outer, OUTER).await?;
        let error = Box::pin(finish_late(&locks, clock.clone(), &mut outer)).await.unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(Error::Overrun { .. })), "{error}");

        if !may_have_committed(&*error) {
            outer.commit().await?;
            assert_eq!((copies(&pool, OUTER).await?, copies(&pool, INNER).await?), (1, 0));
            return Ok(());
        }
    }
    bail!("no call has confirmed its rollback")
}
