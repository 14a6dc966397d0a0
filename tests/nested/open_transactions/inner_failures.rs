//! Tests what a call reports if its body passes on the error of an inner call.

use anyhow::Result;
use zklock::{
    Locks, is_retryable, may_have_committed,
    sqlx::{self, Pool, Transaction},
    zk_lock,
};
use zklock_fixtures::{early_commit, with_long_limits};

use super::{
    Connection, Database, empty_database,
    inner::{Inner, Order, copies, create_tables, insert},
};

const NAME: &str = <Database as sqlx::Database>::NAME;

/// The form of the call whose body makes the inner call.
#[derive(Clone, Copy, Debug)]
enum Outer {
    Plain,
    WithRetry,
    WithTransaction,
    /// The call joins a transaction of the application.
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
    async fn call(self, outer: Outer, pool: &Pool<Database>) -> Result<()> {
        match outer {
            Outer::Plain => Box::pin(plain(self)).await,
            Outer::WithRetry => Box::pin(with_retry(self)).await,
            Outer::WithTransaction => Box::pin(with_transaction(self)).await,
            Outer::Joined => {
                // The connection cannot return to the pool, because sqlx may have lost count of its savepoints.
                let mut connection = pool.acquire().await?;
                connection.close_on_drop();
                let mut tx = sqlx::Connection::begin(&mut *connection).await?;
                Box::pin(joined(self, &mut tx)).await?;
                Ok(tx.commit().await?)
            }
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

#[zk_lock(path = "/payment", locks = payment.locks, transactional)]
async fn plain(payment: Payment<'_>, #[tx] tx: &mut Connection) -> Result<()> {
    payment.body(tx).await
}

#[zk_lock(path = "/payment", retry = 1, locks = payment.locks, transactional)]
async fn with_retry(payment: Payment<'_>, #[tx] tx: &mut Connection) -> Result<()> {
    payment.body(tx).await
}

#[zk_lock(path = "/payment", locks = payment.locks, transactional)]
async fn with_transaction(payment: Payment<'_>, #[tx] tx: &mut Transaction<'_, Database>) -> Result<()> {
    payment.body(tx).await
}

#[zk_lock(path = "/payment", locks = payment.locks, transactional(pool = outer))]
async fn joined(payment: Payment<'_>, outer: &mut Connection, #[tx] tx: &mut Connection) -> Result<()> {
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
    // The first call creates the row that all new fence rows start from, which the writer must not keep locked.
    plain(Payment {
        locks,
        before: Before::Nothing,
        inner: Inner::Guard,
        order: Order::new(locks, "free", 0),
    })
    .await?;
    let _holder = locks.mutex("/inner/held").ignore_transactions().timeout(None).acquire().await?;
    let mut writer = pool.begin().await?;
    if failure == Failure::OpenWriter {
        locks.mutex("/inner/written").timeout(None).until_commit(&mut writer).await?;
    }

    let mut id = 0;
    let mut wrong = Vec::new();
    for outer in [Outer::Plain, Outer::WithRetry, Outer::WithTransaction, Outer::Joined] {
        for before in [Before::Nothing, Before::Commit, Before::CommitAndBegin] {
            for inner in Inner::ALL {
                // On InnoDB, this form waits for the writer until its `timeout`.
                if (NAME, failure, inner) == ("MySQL", Failure::OpenWriter, Inner::Unfenced) {
                    continue;
                }

                id += 1;
                let payment = Payment { locks, before, inner, order: Order { id, ..order } };
                let result = payment.call(outer, &pool).await;
                let copies = copies(&pool, id).await?;

                // A transaction of the application cannot keep a lock that writes no fence row.
                let is_refused = matches!((outer, inner), (Outer::Joined, Inner::Reader | Inner::Unfenced));
                if !is_true(&result, failure, before, copies, is_refused) {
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
fn is_true(result: &Result<()>, failure: Failure, before: Before, copies: usize, is_refused: bool) -> bool {
    let Err(error) = result else { return before == Before::Nothing && copies == 1 && !is_refused };
    if before != Before::Nothing {
        return copies == 1 && may_have_committed(&**error) && !is_retryable(&**error);
    }

    let found = error.downcast_ref().map(zklock::Error::kind);
    let kind = match failure {
        _ if is_refused && found == Some("config") => "config",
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

    #[zk_lock(path = "/payment", locks = locks, transactional)]
    async fn own(locks: &Locks, #[tx] tx: &mut Connection) -> Result<()> {
        body(locks, tx).await
    }

    #[zk_lock(path = "/payment", locks = locks, transactional(pool = outer))]
    async fn joining(locks: &Locks, outer: &mut Connection, #[tx] tx: &mut Connection) -> Result<()> {
        body(locks, tx).await
    }

    let (url, _owner) = empty_database().await?;
    let pool = create_tables(&url).await?;
    let locks = &with_long_limits("memory:").pool(pool.clone()).await?;
    let _holder = locks.mutex("/optional").timeout(None).acquire().await?;

    assert_eq!(Box::pin(own(locks)).await.unwrap_err().to_string(), "declined");

    let mut connection = pool.acquire().await?;
    connection.close_on_drop();
    let mut tx = sqlx::Connection::begin(&mut *connection).await?;
    assert_eq!(Box::pin(joining(locks, &mut tx)).await.unwrap_err().to_string(), "declined");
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

        Box::pin(locks.mutex("/payment").transaction(body)).await.unwrap_err();
        assert!(matches!(seen, Some((false, _))), "{inner:?}: {seen:?}");
    }
    Ok(())
}

#[tokio::test]
async fn g12_a_refused_inner_call_does_not_hide_an_early_commit() -> Result<()> {
    check(Failure::LocksClosed).await?;
    check(Failure::InvalidPath).await
}
