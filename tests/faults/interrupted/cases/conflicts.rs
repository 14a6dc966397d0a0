//! Lets InnoDB roll back a transaction at each request of each form of inner call.
//!
//! The proxy replaces one request with an UPDATE that meets a real conflict, so the server's error, its list of
//! conditions and the state of the transaction are all genuine.

use std::sync::{Mutex, MutexGuard};

use anyhow::Result;
use tokio::{sync::oneshot, task::JoinHandle};
use zklock::{
    Locks, is_retryable, may_have_committed,
    sqlx::{self, AssertSqlSafe, MySqlPool},
    zk_lock,
};
use zklock_fixtures::{empty, mariadb::pool_of, with_long_limits};
use zklock_testkit::{MariaDb, Proxy, Request, Rule};

use super::{
    Connection,
    inner::{Inner, Order, copies, create_tables, insert},
    outer::lock_fence_row,
};

const TABLES: &str = "CREATE TABLE accounts (id int PRIMARY KEY, cents int); \
                      INSERT INTO accounts VALUES (1, 0), (2, 0); CREATE TABLE imports (id int)";
const BODY: &str = "DO 'body'";
const WRITE_FIRST: &str = "UPDATE accounts SET cents = cents + 1 WHERE id = 1";
const WRITE_SECOND: &str = "UPDATE accounts SET cents = cents + 1 WHERE id = 2";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Conflict {
    Deadlock,
    /// Error 1020, with `innodb_snapshot_isolation`. It needs REPEATABLE READ.
    RowChanged,
    /// Error 1205, with `innodb_rollback_on_timeout`.
    Timeout,
}

/// The transaction in which a transfer runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outer {
    /// The transaction has no lock of its own, and the body goes on after an error of the inner call.
    WithoutLock,
    /// The body of a locked call does the same.
    Careless,
    /// The call has `once`, and its body ignores the errors of both the inner call and the credit.
    CarelessOnce,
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
    /// An open transaction has the fence row of the inner lock.
    OpenWriter,
}

/// A second fault, which meets one of the requests with which zklock recovers from the conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Interruption,
    Cut,
    /// The outer body drops the call while the reply is on its way.
    Drop,
}

/// A debit of the entry `id`, an inner call whose `nth` request meets a conflict, and a credit of the entry `-id`.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    id: i64,
    outer: Outer,
    inner: Inner,
    situation: Situation,
    nth: u64,
    /// A second fault, and the number of the request that it meets.
    fault: Option<(Fault, u64)>,
}

struct ConflictingBank {
    conflict: Conflict,
    locks: Locks,
    /// The name of an inner lock that each locked outer call takes before its transaction begins.
    listed: &'static str,
    /// The pool behind the proxy.
    pool: MySqlPool,
    direct: MySqlPool,
    proxy: Proxy,
    /// The conflict of the running transfer. A repeat of the transfer gets no second one.
    prepared: Mutex<Option<Prepared>>,
}

struct Prepared {
    /// The rule of the second fault if there is one, and otherwise that of the conflict.
    request: Rule,
    /// Tells the rival transaction to roll back.
    end_rival: oneshot::Sender<()>,
    rival: JoinHandle<Result<()>>,
}

impl ConflictingBank {
    async fn open(url: &str, conflict: Conflict) -> Result<Self> {
        let direct = create_tables(url).await?;
        sqlx::raw_sql(TABLES).execute(&direct).await?;
        let proxy = Proxy::start(url).await?;

        // Above READ COMMITTED, an inner call may only re-enter a lock that is older than the transaction.
        let (level, listed) = match conflict {
            Conflict::RowChanged => ("REPEATABLE READ", "free"),
            Conflict::Deadlock | Conflict::Timeout => ("READ COMMITTED", "unused"),
        };
        let pool =
            pool_of(10, &proxy.url(url), &format!("SET SESSION TRANSACTION ISOLATION LEVEL {level}")).await?;
        let locks = with_long_limits("memory:").pool(pool.clone()).await?;
        Ok(Self { conflict, locks, listed, pool, direct, proxy, prepared: Mutex::default() })
    }

    fn prepared(&self) -> MutexGuard<'_, Option<Prepared>> {
        self.prepared.lock().expect("no test panics while it holds this mutex")
    }

    /// Runs `transfer`, and also returns whether its inner call has sent enough requests to meet each fault.
    async fn transfer(&self, transfer: Transfer) -> Result<(Result<()>, bool)> {
        // The inner call does not wait, so the previous transfer must have released its lock.
        self.locks.mutex("/inner/free").acquire().await?.release().await?;

        let result = match transfer.outer {
            Outer::WithoutLock => Box::pin(self.without_lock(transfer)).await,
            Outer::Careless => Box::pin(self.careless(transfer)).await,
            Outer::CarelessOnce => Box::pin(self.careless_once(transfer)).await,
            Outer::WithRetry => Box::pin(self.with_retry(transfer)).await,
        };

        let prepared = self.prepared().take();
        let Prepared { request, end_rival, rival } = prepared.expect("the body has run");
        drop(end_rival);
        rival.await??;
        Ok((result, request.has_fired()))
    }

    #[zklock::transactional(locks = self.locks)]
    async fn without_lock(&self, transfer: Transfer, #[tx] tx: &mut Connection) -> Result<()> {
        self.body(transfer, tx).await
    }

    #[zk_lock(path = ["/transfer", "/inner/{self.listed}"], locks = self.locks, transactional)]
    async fn careless(&self, transfer: Transfer, #[tx] tx: &mut Connection) -> Result<()> {
        self.body(transfer, tx).await
    }

    #[zk_lock(
        path = "/transfer",
        locks = self.locks,
        once(name = "careless_once", key = "{transfer.id}", skip(transfer)),
        transactional
    )]
    async fn careless_once(&self, transfer: Transfer, #[tx] tx: &mut Connection) -> Result<()> {
        self.body(transfer, tx).await
    }

    #[zk_lock(path = ["/transfer", "/inner/{self.listed}"], retry = 1, locks = self.locks, transactional)]
    async fn with_retry(&self, transfer: Transfer, #[tx] tx: &mut Connection) -> Result<()> {
        self.body(transfer, tx).await
    }

    async fn body(&self, transfer: Transfer, tx: &mut Connection) -> Result<()> {
        let Transfer { id, outer, inner, situation, nth, fault } = transfer;
        // zklock does not see a conflict in the body of the other forms, just as in the caller's own statements.
        let has_savepoint = matches!(inner, Inner::Joined | Inner::JoinedOnce);
        let order = Order {
            statement: has_savepoint.then_some(BODY),
            is_declined: situation == Situation::Declined,
            ..Order::new(&self.locks, "free", if situation == Situation::Repeat { 0 } else { id })
        };

        insert(tx, id).await?;
        let mut held_reply = None;
        if self.prepared().is_none() {
            let mut prepared = self.prepare_conflict(nth, tx).await?;
            match fault {
                Some((Fault::Interruption, nth)) => {
                    prepared.request = self.proxy.interrupt(Request::Any, nth, 0);
                }
                Some((Fault::Cut, nth)) => prepared.request = self.proxy.drop_request(Request::Any, nth),
                Some((Fault::Drop, nth)) => {
                    prepared.request = self.proxy.hold_reply(Request::Any, nth);
                    held_reply = Some(prepared.request.clone());
                }
                None => {}
            }
            *self.prepared() = Some(prepared);
        }

        let call = inner.call(order, tx);
        let result = match &held_reply {
            Some(reply) => tokio::select! {
                result = call => result,
                fired = reply.fired() => Ok(fired.map(|()| reply.release())?),
            },
            None => call.await,
        };
        self.proxy.heal()?;

        if outer == Outer::WithRetry {
            result?;
        }

        let mut credit = insert(tx, -id).await;
        // The first attempt may only have received an error that the dropped call has left unread.
        for _ in 0..3 {
            if held_reply.is_some() && credit.is_err() {
                credit = insert(tx, -id).await;
            }
        }
        if outer != Outer::CarelessOnce {
            credit?;
        }
        Ok(())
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
    use Situation::{Declined, Repeat, Success};

    // On MariaDB, `UntilCommitOnce` is the same call as `UntilCommit`.
    let forms = Inner::ALL.into_iter().filter(|&inner| inner != Inner::UntilCommitOnce);
    let others = [(Inner::Joined, Declined), (Inner::JoinedOnce, Declined), (Inner::JoinedOnce, Repeat)];
    forms.map(|inner| (inner, Success)).chain(others)
}

async fn check(url: &str, conflict: Conflict) -> Result<()> {
    let bank = ConflictingBank::open(url, conflict).await?;
    let mut id = 0;
    let mut wrong = Vec::new();
    for outer in [Outer::WithoutLock, Outer::Careless, Outer::WithRetry] {
        if (outer, conflict) == (Outer::WithoutLock, Conflict::RowChanged) {
            continue;
        }

        let mut conflicts = 0;
        for (inner, situation) in inner_calls() {
            if situation == Situation::Repeat {
                store_result(&bank, inner).await?;
            }
            for nth in 1.. {
                id += 1;
                let transfer = Transfer { id, outer, inner, situation, nth, fault: None };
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
        assert!(conflicts > 30, "only {conflicts} requests were replaced in {outer:?}");
    }

    assert!(wrong.is_empty(), "{} of {id} results are wrong:\n{}", wrong.len(), wrong.join("\n"));
    Ok(())
}

/// Stores the result that `inner` finds in `Situation::Repeat`.
async fn store_result(bank: &ConflictingBank, inner: Inner) -> Result<()> {
    sqlx::raw_sql("DELETE FROM zklock_once").execute(&bank.direct).await?;
    let body = async |tx: &mut Connection| inner.call(Order::new(&bank.locks, "free", 0), tx).await;
    Box::pin(bank.locks.mutex("/inner/free").transaction(body)).await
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

/// Lets a deadlock meet each request of the inner call of `first`, and checks what each transfer has committed.
async fn check_each_request(bank: &ConflictingBank, first: Transfer) -> Result<()> {
    for (id, nth) in (first.id..).zip(1..) {
        let transfer = Transfer { id, nth, ..first };
        let (result, has_conflicted) = bank.transfer(transfer).await?;

        let debits = copies(&bank.direct, id).await?;
        let credits = copies(&bank.direct, -id).await?;
        assert!(is_true(transfer, &result, debits, credits), "{transfer:?}: {debits}, {credits}, {result:?}");
        if !has_conflicted {
            assert!(nth > 2, "{transfer:?} has sent too few requests");
            break;
        }
    }
    Ok(())
}

#[tokio::test]
async fn g12_a_busy_lock_does_not_hide_a_deadlock() -> Result<()> {
    let bank = ConflictingBank::open(&empty::mariadb().await?.0, Conflict::Deadlock).await?;
    store_result(&bank, Inner::Joined).await?;
    let _writer = lock_fence_row(&bank.direct, "/inner/free").await?;

    for (inner, id) in [(Inner::Joined, 100), (Inner::UntilCommit, 200), (Inner::JoinedOnce, 300)] {
        let situation = Situation::OpenWriter;
        let first = Transfer { id, outer: Outer::WithoutLock, inner, situation, nth: 1, fault: None };
        check_each_request(&bank, first).await?;
    }
    Ok(())
}

#[tokio::test]
async fn g14_a_key_is_not_used_up_by_an_ignored_deadlock() -> Result<()> {
    let (url, _owner) = empty::mariadb().await?;
    let mut bank = ConflictingBank::open(&url, Conflict::Deadlock).await?;
    bank.locks = with_long_limits(&url).pool(bank.pool.clone()).await?;
    let transfer = Transfer {
        id: 1,
        outer: Outer::CarelessOnce,
        inner: Inner::Joined,
        situation: Situation::Success,
        nth: 1,
        fault: None,
    };

    // After the first call, the outer call takes a transaction lock, whose check before COMMIT begins with a write.
    bank.transfer(Transfer { id: 2, nth: u64::MAX, ..transfer }).await?.0?;

    let (result, has_conflicted) = bank.transfer(transfer).await?;
    assert!(has_conflicted && result.is_err(), "{result:?}");
    assert_eq!((copies(&bank.direct, 1).await?, copies(&bank.direct, -1).await?), (0, 0));

    bank.transfer(Transfer { nth: u64::MAX, ..transfer }).await?.0?;
    assert_eq!((copies(&bank.direct, 1).await?, copies(&bank.direct, -1).await?), (1, 1));
    Ok(())
}

/// Lets `fault` meet each request that follows a deadlock at each request of the `inners`.
async fn check_recovery(fault: Fault, outers: &[Outer], inners: &[Inner]) -> Result<()> {
    let bank = ConflictingBank::open(&empty::mariadb().await?.0, Conflict::Deadlock).await?;
    let mut id = 0;
    let mut wrong = Vec::new();
    for &outer in outers {
        for &inner in inners {
            'call: for nth in 1.. {
                for later in nth + 1.. {
                    id += 1;
                    let fault = Some((fault, later));
                    let transfer = Transfer { id, outer, inner, situation: Situation::Success, nth, fault };
                    let (result, has_met_fault) = bank.transfer(transfer).await?;

                    let debits = copies(&bank.direct, id).await?;
                    let credits = copies(&bank.direct, -id).await?;
                    if !is_true(transfer, &result, debits, credits) {
                        let result = result.as_ref().map_err(ToString::to_string);
                        wrong.push(format!("{transfer:?}: {debits} debits, {credits} credits, {result:?}"));
                    }
                    match (has_met_fault, later == nth + 1) {
                        (true, _) => {}
                        (false, false) => break,
                        (false, true) => break 'call,
                    }
                }
            }
        }
    }

    assert!(id > 50, "only {id} transfers have run");
    assert!(wrong.is_empty(), "{} of {id} results are wrong:\n{}", wrong.len(), wrong.join("\n"));
    Ok(())
}

#[tokio::test]
async fn g12_an_interrupted_recovery_commits_all_or_nothing() -> Result<()> {
    check_recovery(Fault::Interruption, &[Outer::WithoutLock, Outer::Careless], &[Inner::JoinedOnce]).await
}

#[tokio::test]
async fn g12_a_disconnected_recovery_commits_all_or_nothing() -> Result<()> {
    check_recovery(Fault::Cut, &[Outer::WithoutLock], &[Inner::JoinedOnce, Inner::UntilCommit]).await
}

#[tokio::test]
async fn g12_a_dropped_recovery_commits_all_or_nothing() -> Result<()> {
    let inners = [Inner::Joined, Inner::JoinedOnce, Inner::UntilCommit];
    check_recovery(Fault::Drop, &[Outer::WithoutLock], &inners).await
}

/// Without `innodb_rollback_on_timeout`, the same error undoes only its statement.
#[tokio::test]
async fn a_transaction_that_survives_error_1205_goes_on() -> Result<()> {
    let bank = ConflictingBank::open(&empty::mariadb().await?.0, Conflict::Timeout).await?;
    store_result(&bank, Inner::JoinedOnce).await?;
    let mut holder = bank.direct.begin().await?;
    sqlx::raw_sql(WRITE_SECOND).execute(&mut *holder).await?;
    let timeout = format!("SET STATEMENT innodb_lock_wait_timeout = 0 FOR {WRITE_SECOND}");

    let requests = ["SAVEPOINT", "UPDATE zklock_fence", "INSERT INTO zklock_once", BODY];
    for (request, id) in requests.into_iter().zip(1..) {
        let body = async |tx: &mut Connection| {
            insert(tx, id).await?;

            let replaced = bank.proxy.replace_request(request, 1, &timeout);
            // The first write shares its message with the wait for the row, after whose failure the call writes again.
            let repeat =
                (request == "UPDATE zklock_fence").then(|| bank.proxy.replace_request(request, 2, &timeout));
            let order = Order { statement: Some(BODY), ..Order::new(&bank.locks, "free", id) };
            let Err(error) = Inner::JoinedOnce.call(order, tx).await else {
                panic!("the call has passed {request}")
            };
            assert!(replaced.has_fired() && !may_have_committed(&*error), "{request}: {error}");
            assert!(repeat.is_none_or(|repeat| repeat.has_fired()));

            anyhow::Ok(insert(tx, -id).await?)
        };
        Box::pin(bank.locks.transaction(body)).await?;

        let entries = (copies(&bank.direct, id).await?, copies(&bank.direct, -id).await?);
        assert_eq!(entries, (1, 1), "{request}");
    }
    Ok(())
}

#[tokio::test]
async fn g12_an_unread_error_after_a_commit_is_not_called_a_rollback() -> Result<()> {
    let bank = ConflictingBank::open(&empty::mariadb().await?.0, Conflict::Deadlock).await?;

    for (inner, id) in [(Inner::Joined, 1), (Inner::UntilCommit, 2)] {
        let body = async |tx: &mut Connection| {
            insert(tx, id).await?;
            sqlx::raw_sql("TRUNCATE imports").execute(&mut *tx).await?;

            // The inner call sees the same if the body has abandoned a statement, and that statement fails.
            bank.proxy.replace_request("SAVEPOINT", 1, "SELECT * FROM missing");
            inner.call(Order::new(&bank.locks, "free", id), tx).await
        };
        let error = Box::pin(bank.locks.transaction(body)).await.unwrap_err();

        assert!(may_have_committed(&*error) && !is_retryable(&*error), "{inner:?}: {error}");
        assert_eq!(copies(&bank.direct, id).await?, 1);
    }
    Ok(())
}
