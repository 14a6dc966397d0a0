//! Tests what a call reports if its body passes on the error of an inner call.

use anyhow::Result;
use zklock::{
    Locks, is_retryable, may_have_committed,
    sqlx::{self, Transaction},
    zk_lock,
};
use zklock_fixtures::{early_commit, with_long_limits};

use super::{
    Connection, Database, empty_database,
    inner::{Inner, Order, copies, create_tables, insert},
    transaction::{in_transaction, open_writer},
};

const NAME: &str = <Database as sqlx::Database>::NAME;

/// The form of the call whose body makes the inner call.
#[derive(Clone, Copy, Debug)]
enum Outer {
    Plain,
    WithRetry,
    WithTransaction,
    /// The call joins a transaction without a lock.
    Joined,
}

/// What the body does between its first write and the inner call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Before {
    Nothing,
    Commit,
    /// The inner call can then set its savepoint, although in another transaction.
    CommitAndBegin,
}

/// The reason why the inner call fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    /// The call fails only if it notices that the transaction has ended.
    None,
    LockHeld,
    OpenWriter,
    LocksClosed,
    InvalidPath,
}

#[derive(Clone, Copy)]
struct Payment<'a> {
    locks: &'a Locks,
    before: Before,
    inner: Inner,
    order: Order<'a>,
}

impl Payment<'_> {
    async fn call(self, outer: Outer) -> Result<()> {
        match outer {
            Outer::Plain => Box::pin(plain(self)).await,
            Outer::WithRetry => Box::pin(with_retry(self)).await,
            Outer::WithTransaction => Box::pin(with_transaction(self)).await,
            Outer::Joined => in_transaction(self.locks, async |tx| joined(self, tx).await).await,
        }
    }

    async fn body(self, tx: &mut Connection) -> Result<()> {
        insert(tx, self.order.id).await?;

        if self.before != Before::Nothing {
            let commit =
                if NAME == "MySQL" { "DROP TABLE IF EXISTS drafts" } else { early_commit::<Database>() };
            sqlx::raw_sql(commit).execute(&mut *tx).await?;
        }
        if self.before == Before::CommitAndBegin {
            sqlx::raw_sql("BEGIN").execute(&mut *tx).await?;
        }

        self.inner.call(self.order, tx).await
    }
}

#[zk_lock(path = "/payment", locks = payment.locks, transactional(isolation = "read committed"))]
async fn plain(payment: Payment<'_>, #[tx] tx: &mut Connection) -> Result<()> {
    payment.body(tx).await
}

#[zk_lock(path = "/payment", retry = 1, locks = payment.locks, transactional(isolation = "read committed"))]
async fn with_retry(payment: Payment<'_>, #[tx] tx: &mut Connection) -> Result<()> {
    payment.body(tx).await
}

#[zk_lock(path = "/payment", locks = payment.locks, transactional(isolation = "read committed"))]
async fn with_transaction(payment: Payment<'_>, #[tx] tx: &mut Transaction<'_, Database>) -> Result<()> {
    payment.body(tx).await
}

#[zk_lock(path = "/payment", locks = payment.locks, transactional(isolation = "read committed"))]
async fn joined(payment: Payment<'_>, #[tx(join)] tx: &mut Connection) -> Result<()> {
    payment.body(tx).await
}

/// Makes every form of inner call fail with `failure`, in every form of outer call.
async fn check(failure: Failure) -> Result<()> {
    let (url, _owner) = empty_database().await?;
    let pool = create_tables(&url).await?;
    let locks = &with_long_limits("memory:").pool(pool.clone()).await?;
    let closed = Locks::memory();
    closed.close().await;

    let order = Order {
        locks: if failure == Failure::LocksClosed { &closed } else { locks },
        name: match failure {
            Failure::LockHeld => "held",
            Failure::OpenWriter => "written",
            Failure::InvalidPath => "",
            Failure::None | Failure::LocksClosed => "free",
        },
        id: 0,
        statement: None,
        is_declined: false,
    };
    // The first call creates the fence row that the writer then locks.
    plain(Payment {
        locks,
        before: Before::Nothing,
        inner: Inner::Joined,
        order: Order::new(locks, "written", 0),
    })
    .await?;
    let _holder = locks.mutex("/inner/held").ignore_transactions().timeout(None).acquire().await?;
    let _writer =
        if failure == Failure::OpenWriter { Some(open_writer(&pool, "/inner/written").await?) } else { None };

    let mut id = 0;
    let mut wrong = Vec::new();
    for outer in [Outer::Plain, Outer::WithRetry, Outer::WithTransaction, Outer::Joined] {
        for before in [Before::Nothing, Before::Commit, Before::CommitAndBegin] {
            for inner in Inner::ALL {
                id += 1;
                let payment = Payment { locks, before, inner, order: Order { id, ..order } };
                let result = payment.call(outer).await;
                let copies = copies(&pool, id).await?;

                if !is_true(&result, failure, before, copies) {
                    let result = result.map_err(|error| error.to_string());
                    wrong.push(format!("{outer:?}, {before:?}, {inner:?}: {copies} copies, {result:?}"));
                }
            }
        }
    }

    assert!(wrong.is_empty(), "{} of {id} results are wrong:\n{}", wrong.len(), wrong.join("\n"));
    Ok(())
}

/// Returns whether `result` is right for a payment of which the database has `copies`.
fn is_true(result: &Result<()>, failure: Failure, before: Before, copies: usize) -> bool {
    let Err(error) = result else { return before == Before::Nothing && copies == 1 };
    if before != Before::Nothing {
        return copies == 1 && may_have_committed(&**error) && !is_retryable(&**error);
    }

    let found = error.downcast_ref().map(zklock::Error::kind);
    let kind = match failure {
        Failure::None => return false,
        Failure::LockHeld | Failure::OpenWriter => "busy",
        Failure::LocksClosed => "closed",
        Failure::InvalidPath => "invalid path",
    };
    copies == 0 && found == Some(kind) && !may_have_committed(&**error)
}

#[tokio::test]
async fn g12_a_free_inner_lock_does_not_hide_an_early_commit() -> Result<()> {
    check(Failure::None).await
}

#[tokio::test]
async fn g12_a_busy_inner_lock_does_not_hide_an_early_commit() -> Result<()> {
    check(Failure::LockHeld).await
}

#[tokio::test]
async fn g12_a_locked_fence_row_does_not_hide_an_early_commit() -> Result<()> {
    // On SQLite, an open writer would already keep the outer call from starting.
    if NAME == "SQLite" { Ok(()) } else { check(Failure::OpenWriter).await }
}

#[tokio::test]
async fn g12_a_handled_inner_error_does_not_replace_the_error_of_a_body_that_has_rolled_back() -> Result<()> {
    async fn body(locks: &Locks, tx: &mut Connection) -> Result<()> {
        insert(tx, 1).await?;
        assert!(locks.mutex("/optional").try_acquire().await?.is_none());

        sqlx::raw_sql("ROLLBACK").execute(tx).await?;
        anyhow::bail!("declined")
    }

    #[zk_lock(path = "/payment", locks = locks, transactional(isolation = "read committed"))]
    async fn own(locks: &Locks, #[tx] tx: &mut Connection) -> Result<()> {
        body(locks, tx).await
    }

    #[zk_lock(path = "/payment", locks = locks, transactional(isolation = "read committed"))]
    async fn joining(locks: &Locks, #[tx(join)] tx: &mut Connection) -> Result<()> {
        body(locks, tx).await
    }

    let (url, _owner) = empty_database().await?;
    let pool = create_tables(&url).await?;
    let locks = &with_long_limits("memory:").pool(pool.clone()).await?;
    let _holder = locks.mutex("/optional").timeout(None).acquire().await?;

    assert_eq!(Box::pin(own(locks)).await.unwrap_err().to_string(), "declined");

    let join = async |tx: &mut Connection| {
        let result = joining(locks, tx).await;
        assert_eq!(result.as_ref().unwrap_err().to_string(), "declined");
        result
    };
    // The outer call cannot tell a ROLLBACK from a COMMIT.
    assert!(may_have_committed(&*in_transaction(locks, join).await.unwrap_err()));
    Ok(())
}

#[tokio::test]
async fn a_call_that_finds_its_transaction_ended_invites_no_repeat_in_it() -> Result<()> {
    let (url, _owner) = empty_database().await?;
    let locks = &with_long_limits("memory:").pool(create_tables(&url).await?).await?;

    for inner in [Inner::Joined, Inner::JoinedOnce, Inner::UntilCommit] {
        let mut seen = None;
        let body = async |tx: &mut Connection| {
            sqlx::raw_sql("ROLLBACK").execute(&mut *tx).await?;
            let result = inner.call(Order::new(locks, "free", 1), tx).await;
            seen = result.as_ref().err().map(|error| (is_retryable(&**error), error.to_string()));
            result
        };

        Box::pin(in_transaction(locks, body)).await.unwrap_err();
        assert!(matches!(seen, Some((false, _))), "{inner:?}: {seen:?}");
    }
    Ok(())
}

#[tokio::test]
async fn g12_a_refused_inner_call_does_not_hide_an_early_commit() -> Result<()> {
    check(Failure::LocksClosed).await?;
    check(Failure::InvalidPath).await
}
