//! Lets InnoDB roll back a transaction at each request of each form of inner call.
//!
//! The proxy replaces one request with an UPDATE that meets a real conflict, so the server's error, its list of
//! conditions and the state of the transaction are all genuine.

use std::sync::Mutex;

use anyhow::Result;
use tokio::{sync::oneshot, task::JoinHandle};
use zklock::{
    Locks, may_have_committed,
    sqlx::{self, AssertSqlSafe, MySqlPool},
    zk_lock,
};
use zklock_fixtures::{empty, with_long_limits};
use zklock_testkit::{MariaDb, Proxy, Request, Rule};

use super::{
    Connection,
    inner::{Inner, Order, copies, create_tables, insert},
};

const TABLES: &str = "CREATE TABLE accounts (id int PRIMARY KEY, cents int); \
                      INSERT INTO accounts VALUES (1, 0), (2, 0); CREATE TABLE imports (id int)";
const BODY: &str = "DO 'body'";
const WRITE_FIRST: &str = "UPDATE accounts SET cents = cents + 1 WHERE id = 1";
const WRITE_SECOND: &str = "UPDATE accounts SET cents = cents + 1 WHERE id = 2";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Conflict {
    Deadlock,
    /// Error 1020, with `innodb_snapshot_isolation`.
    RowChanged,
    /// Error 1205, with `innodb_rollback_on_timeout`.
    Timeout,
}

/// The transaction in which a transfer runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outer {
    /// The application begins the transaction, and goes on after an error of the inner call.
    Application,
    /// zklock begins the transaction, and the body goes on after an error of the inner call.
    Careless,
    /// The call has `retry`, and its body returns every error.
    WithRetry,
}

/// What happens to the inner call, apart from the conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Situation {
    Success,
    Declined,
    /// The key of `once` has a stored result.
    Repeat,
    /// Another holder of the inner lock has committed since the transaction's snapshot.
    OldSnapshot,
}

/// A debit of the entry `id`, an inner call whose `nth` request meets a conflict, and a credit of the entry `-id`.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    id: i64,
    outer: Outer,
    inner: Inner,
    situation: Situation,
    nth: u64,
}

struct Bank {
    conflict: Conflict,
    locks: Locks,
    /// The pool behind the proxy.
    pool: MySqlPool,
    direct: MySqlPool,
    proxy: Proxy,
    /// The conflict of the running transfer. A repeat of the transfer gets no second one.
    prepared: Mutex<Option<Prepared>>,
}

struct Prepared {
    request: Rule,
    /// Tells the rival transaction to roll back.
    end_rival: oneshot::Sender<()>,
    rival: JoinHandle<Result<()>>,
}

impl Bank {
    async fn open(url: &str, conflict: Conflict) -> Result<Self> {
        let direct = create_tables(url).await?;
        sqlx::raw_sql(TABLES).execute(&direct).await?;
        let proxy = Proxy::start(url).await?;
        let pool = MySqlPool::connect(&proxy.url(url)).await?;
        let locks = with_long_limits("memory:").pool(direct.clone()).await?;
        Ok(Self { conflict, locks, pool, direct, proxy, prepared: Mutex::default() })
    }

    /// Runs `transfer`, and also returns whether its inner call has sent `nth` requests.
    async fn transfer(&self, transfer: Transfer) -> Result<(Result<()>, bool)> {
        let result = match transfer.outer {
            Outer::Application => Box::pin(self.in_application(transfer)).await,
            Outer::Careless => Box::pin(self.careless(transfer)).await,
            Outer::WithRetry => Box::pin(self.with_retry(transfer)).await,
        };

        let prepared = self.prepared.lock().unwrap().take();
        let Prepared { request, end_rival, rival } = prepared.expect("the body has run");
        drop(end_rival);
        rival.await??;
        Ok((result, request.has_fired()))
    }

    async fn in_application(&self, transfer: Transfer) -> Result<()> {
        let mut tx = self.pool.begin().await?;
        self.body(transfer, &mut tx).await?;
        Ok(tx.commit().await?)
    }

    #[zk_lock(path = "/transfer", locks = self.locks, transactional(pool = self.pool))]
    async fn careless(&self, transfer: Transfer, #[tx] tx: &mut Connection) -> Result<()> {
        self.body(transfer, tx).await
    }

    #[zk_lock(path = "/transfer", retry = 1, locks = self.locks, transactional(pool = self.pool))]
    async fn with_retry(&self, transfer: Transfer, #[tx] tx: &mut Connection) -> Result<()> {
        self.body(transfer, tx).await
    }

    async fn body(&self, transfer: Transfer, tx: &mut Connection) -> Result<()> {
        let Transfer { id, outer, inner, situation, nth } = transfer;
        // zklock does not see a conflict in the body of the other forms, just as in the caller's own statements.
        let has_savepoint = matches!(inner, Inner::Joined | Inner::JoinedOnce | Inner::UntilCommitOnce);
        let order = Order {
            statement: has_savepoint.then_some(BODY),
            is_declined: situation == Situation::Declined,
            ..Order::new(&self.locks, "free", if situation == Situation::Repeat { 0 } else { id })
        };

        insert(tx, id).await?;
        if self.prepared.lock().unwrap().is_none() {
            if situation == Situation::OldSnapshot {
                self.outdate_snapshot(tx).await?;
            }
            let prepared = self.prepare_conflict(nth, tx).await?;
            *self.prepared.lock().unwrap() = Some(prepared);
        }

        let result = inner.call(order, tx).await;
        self.proxy.heal()?;
        if outer == Outer::WithRetry {
            result?;
        }
        Ok(insert(tx, -id).await?)
    }

    async fn outdate_snapshot(&self, tx: &mut Connection) -> Result<()> {
        sqlx::raw_sql("SELECT * FROM entries LIMIT 1").execute(tx).await?;

        // A call in this task would count as an inner call of the transfer.
        let locks = self.locks.clone();
        let mut other = self.direct.begin().await?;
        let holder = async move {
            locks.mutex("/inner/free").until_commit(&mut other).await?;
            anyhow::Ok(other.commit().await?)
        };
        tokio::spawn(holder).await?
    }

    /// Makes the `nth` request on `tx` write the second account, which a rival transaction has written before.
    async fn prepare_conflict(&self, nth: u64, tx: &mut Connection) -> Result<Prepared> {
        let conflict = self.conflict;
        let read = "SELECT CAST(CONNECTION_ID() AS SIGNED) FROM accounts LIMIT 1";
        let connection: i64 = sqlx::query_scalar(read).fetch_all(&mut *tx).await?[0];
        sqlx::raw_sql(WRITE_FIRST).execute(tx).await?;

        // InnoDB chooses the transaction with fewer writes as the victim of a deadlock.
        let mut rival = self.direct.begin().await?;
        let writes = format!("INSERT INTO imports VALUES {}; {WRITE_SECOND}", ["(1)"; 100].join(", "));
        sqlx::raw_sql(AssertSqlSafe(writes)).execute(&mut *rival).await?;
        if conflict == Conflict::RowChanged {
            sqlx::raw_sql("DELETE FROM imports; COMMIT").execute(&mut *rival).await?;
        }

        let (end_rival, has_ended) = oneshot::channel();
        let rival = tokio::spawn(async move {
            match conflict {
                Conflict::Deadlock => _ = sqlx::raw_sql(WRITE_FIRST).execute(&mut *rival).await?,
                Conflict::RowChanged | Conflict::Timeout => _ = has_ended.await,
            }
            Ok(rival.rollback().await?)
        });

        // A request on one of zklock's second connections must not wait for the rival.
        let limit =
            if conflict == Conflict::Timeout { "SET STATEMENT innodb_lock_wait_timeout = 0 FOR" } else { "" };
        let statement = format!("{limit} {WRITE_SECOND} AND CONNECTION_ID() = {connection}");
        Ok(Prepared { request: self.proxy.replace_request(Request::Any, nth, &statement), end_rival, rival })
    }
}

/// Returns whether `result` is right for a transfer that has committed these numbers of entries.
fn is_true(transfer: Transfer, result: &Result<()>, debits: usize, credits: usize) -> bool {
    if result.is_ok() {
        return (debits, credits) == (1, 1);
    }
    let may_fail = (transfer.outer, transfer.situation) != (Outer::WithRetry, Situation::Success);
    (debits, credits) == (0, 0) && may_fail
}

/// Returns each form of inner call, with the situations in which that form sends other requests.
fn inner_calls() -> impl Iterator<Item = (Inner, Situation)> {
    use Situation::{Declined, OldSnapshot, Repeat, Success};

    let others = [
        (Inner::Joined, Declined),
        (Inner::Joined, OldSnapshot),
        (Inner::JoinedOnce, Declined),
        (Inner::JoinedOnce, Repeat),
        (Inner::UntilCommit, OldSnapshot),
        (Inner::UntilCommitOnce, Declined),
        (Inner::UntilCommitOnce, Repeat),
        (Inner::Mutex, OldSnapshot),
    ];
    Inner::ALL.into_iter().map(|inner| (inner, Success)).chain(others)
}

async fn check(url: &str, conflict: Conflict) -> Result<()> {
    let bank = Bank::open(url, conflict).await?;
    let mut id = 0;
    let mut conflicts = 0;
    let mut wrong = Vec::new();
    for outer in [Outer::Application, Outer::Careless, Outer::WithRetry] {
        for (inner, situation) in inner_calls() {
            if situation == Situation::Repeat {
                store_result(&bank, inner).await?;
            }
            for nth in 1.. {
                id += 1;
                let transfer = Transfer { id, outer, inner, situation, nth };
                let (result, has_conflicted) = bank.transfer(transfer).await?;

                let debits = copies(&bank.direct, id).await?;
                let credits = copies(&bank.direct, -id).await?;
                if !is_true(transfer, &result, debits, credits) {
                    let result = result.map_err(|error| error.to_string());
                    wrong.push(format!("{transfer:?}: {debits} debits, {credits} credits, {result:?}"));
                }
                if !has_conflicted {
                    break;
                }
                conflicts += 1;
            }
        }
    }

    assert!(conflicts > 100, "only {conflicts} requests were replaced");
    assert!(wrong.is_empty(), "{} of {id} results are wrong:\n{}", wrong.len(), wrong.join("\n"));
    Ok(())
}

/// Stores the result that `inner` finds in `Situation::Repeat`.
async fn store_result(bank: &Bank, inner: Inner) -> Result<()> {
    let mut tx = bank.direct.begin().await?;
    sqlx::raw_sql("DELETE FROM zklock_once").execute(&mut *tx).await?;
    inner.call(Order::new(&bank.locks, "free", 0), &mut tx).await?;
    Ok(tx.commit().await?)
}

#[tokio::test]
async fn g12_a_deadlock_at_any_request_commits_all_or_nothing() -> Result<()> {
    check(&empty::mariadb().await?.0, Conflict::Deadlock).await
}

#[tokio::test]
async fn g12_error_1020_at_any_request_commits_all_or_nothing() -> Result<()> {
    let server = MariaDb::builder().option("--innodb-snapshot-isolation=ON").start().await?;
    check(&server.create_database("conflicts").await?, Conflict::RowChanged).await
}

#[tokio::test]
async fn g12_error_1205_at_any_request_commits_all_or_nothing() -> Result<()> {
    let server = MariaDb::builder().option("--innodb-rollback-on-timeout").start().await?;
    check(&server.create_database("conflicts").await?, Conflict::Timeout).await
}

/// Without `innodb_rollback_on_timeout`, the same error undoes only its statement.
#[tokio::test]
async fn a_transaction_that_survives_error_1205_goes_on() -> Result<()> {
    let bank = Bank::open(&empty::mariadb().await?.0, Conflict::Timeout).await?;
    let mut holder = bank.direct.begin().await?;
    sqlx::raw_sql(WRITE_SECOND).execute(&mut *holder).await?;
    let timeout = format!("SET STATEMENT innodb_lock_wait_timeout = 0 FOR {WRITE_SECOND}");

    let requests = ["SAVEPOINT", "UPDATE zklock_fence", "INSERT INTO zklock_once", BODY];
    let calls =
        [Inner::JoinedOnce, Inner::UntilCommitOnce].map(|inner| requests.map(|request| (inner, request)));
    for (&(inner, request), id) in calls.as_flattened().iter().zip(1..) {
        let mut tx = bank.pool.begin().await?;
        insert(&mut tx, id).await?;

        let replaced = bank.proxy.replace_request(request, 1, &timeout);
        let order = Order { statement: Some(BODY), ..Order::new(&bank.locks, "free", id) };
        let Err(error) = inner.call(order, &mut tx).await else { panic!("{inner:?} has passed {request}") };
        assert!(replaced.has_fired() && !may_have_committed(&*error), "{inner:?}, {request}: {error}");

        insert(&mut tx, -id).await?;
        tx.commit().await?;
        let entries = (copies(&bank.direct, id).await?, copies(&bank.direct, -id).await?);
        assert_eq!(entries, (1, 1), "{inner:?}, {request}");
    }
    Ok(())
}
