//! The `timeout` of an inner call whose lock the transaction keeps.

use std::{future::pending, time::Duration};

use tokio::task::yield_now;
use zklock::{Error, Locks, TestClock, sqlx::Pool, zk_lock};
use zklock_fixtures::{Outcome, Problem, log, patient, soon};

use super::{Connection, Database, empty_database, transaction::in_transaction};

type Called = Result<(), Problem>;

const HOUR: Duration = Duration::from_hours(1);

/// A way to lock `/inner`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Joined,
    UntilCommit,
    Plain,
    Guard,
}

const FORMS: [Form; 4] = [Form::Joined, Form::UntilCommit, Form::Plain, Form::Guard];

#[zk_lock(path = "/inner", locks = locks, transactional)]
async fn joined(
    locks: &Locks,
    work: impl Future<Output = Called>,
    #[tx(join)] _tx: &mut Connection,
) -> Called {
    work.await
}

#[zk_lock(path = "/inner", locks = locks, until_commit = tx)]
async fn until_commit(locks: &Locks, work: impl Future<Output = Called>, tx: &mut Connection) -> Called {
    work.await
}

#[zk_lock(path = "/inner", locks = locks)]
async fn plain(locks: &Locks, work: impl Future<Output = Called>) -> Called {
    work.await
}

#[zk_lock(path = "/inner", timeout = HOUR, locks = locks, transactional)]
async fn joined_briefly(
    locks: &Locks,
    work: impl Future<Output = Called>,
    #[tx(join)] _tx: &mut Connection,
) -> Called {
    work.await
}

#[zk_lock(path = "/inner", timeout = HOUR, locks = locks, until_commit = tx)]
async fn until_commit_briefly(
    locks: &Locks,
    work: impl Future<Output = Called>,
    tx: &mut Connection,
) -> Called {
    work.await
}

#[zk_lock(path = "/inner", timeout = HOUR, locks = locks)]
async fn plain_briefly(locks: &Locks, work: impl Future<Output = Called>) -> Called {
    work.await
}

impl Form {
    /// Runs `work` in a call without a written `timeout`.
    async fn call(self, locks: &Locks, work: impl Future<Output = Called>, tx: &mut Connection) -> Called {
        match self {
            Self::Joined => Box::pin(joined(locks, work, tx)).await,
            Self::UntilCommit => Box::pin(until_commit(locks, work, tx)).await,
            Self::Plain => Box::pin(plain(locks, work)).await,
            Self::Guard => locks.mutex("/inner").acquire().await?.run(work).await?,
        }
    }

    /// Runs `work` in a call whose `timeout` is an hour.
    async fn call_briefly(
        self,
        locks: &Locks,
        work: impl Future<Output = Called>,
        tx: &mut Connection,
    ) -> Called {
        match self {
            Self::Joined => Box::pin(joined_briefly(locks, work, tx)).await,
            Self::UntilCommit => Box::pin(until_commit_briefly(locks, work, tx)).await,
            Self::Plain => Box::pin(plain_briefly(locks, work)).await,
            Self::Guard => locks.mutex("/inner").timeout(HOUR).acquire().await?.run(work).await?,
        }
    }
}

/// Returns locks whose default `timeout` is an hour on `clock`.
async fn open(url: &str, clock: &TestClock) -> Outcome<Locks> {
    let builder = patient("memory:").default_timeout(HOUR).grace(100 * HOUR).test_clock(clock);
    Ok(builder.pool(Pool::<Database>::connect(url).await?).await?)
}

async fn take_two_hours(clock: &TestClock) -> Called {
    clock.advance(2 * HOUR);
    yield_now().await;
    Ok(())
}

#[tokio::test]
async fn g06_an_inner_call_without_a_written_timeout_has_the_rest_of_the_transactions_time() -> Outcome {
    let (url, _owner) = empty_database().await?;
    let clock = &TestClock::new();
    let locks = &open(&url, clock).await?;

    for form in FORMS {
        let body = async |tx: &mut Connection| form.call(locks, take_two_hours(clock), tx).await;
        let result = soon("the commit", log::checked(in_transaction(locks, body))).await;
        assert!(result.is_ok(), "{form:?}: {result:?}");

        let hang = async {
            clock.advance(25 * HOUR);
            pending().await
        };
        let result =
            soon("the overrun", in_transaction(locks, async |tx| form.call(locks, hang, tx).await)).await;
        assert!(matches!(result, Err(Problem::Lock(Error::Overrun { .. }))), "{form:?}: {result:?}");
    }
    Ok(())
}

#[tokio::test]
async fn g06_a_written_timeout_ends_when_the_body_returns_or_the_guard_is_released() -> Outcome {
    let (url, _owner) = empty_database().await?;
    let clock = &TestClock::new();
    let locks = &open(&url, clock).await?;

    for form in FORMS {
        let body = async |tx: &mut Connection| {
            form.call_briefly(locks, async { Ok(()) }, tx).await?;
            take_two_hours(clock).await?;
            Ok::<_, Problem>(locks.inspect("/inner").await?.len())
        };
        let holders = soon("the commit", log::checked(in_transaction(locks, body))).await;
        assert!(matches!(holders, Ok(1)), "{form:?}: {holders:?}");
    }
    Ok(())
}

/// `joined_endings` tests that the outer body may go on after a joined call, which has a savepoint.
#[tokio::test]
async fn g06_a_written_timeout_that_elapses_without_a_savepoint_prevents_the_commit() -> Outcome {
    let (url, _owner) = empty_database().await?;
    let clock = &TestClock::new();
    let locks = &open(&url, clock).await?;

    for form in [Form::UntilCommit, Form::Plain, Form::Guard] {
        let hang = async {
            take_two_hours(clock).await?;
            pending().await
        };
        let ignore_error = async |tx: &mut Connection| form.call_briefly(locks, hang, tx).await.or(Ok(()));

        let result: Called = soon("the overrun", in_transaction(locks, ignore_error)).await;
        let Err(Problem::Lock(Error::Overrun { path, .. })) = &result else { panic!("{form:?}: {result:?}") };
        assert_eq!(path.as_str(), "/inner", "{form:?}");
    }
    Ok(())
}
