//! Tests calls on a node of Galera. DDL does not wait for open transactions there, but rolls them back, and the
//! conflict answers whichever request comes next.

use anyhow::Result;
use tokio::sync::OnceCell;
use zklock::{
    Error, is_retryable, may_have_committed,
    sqlx::{self, MySql, Transaction},
    zk_lock,
};
use zklock_fixtures::{SOON, with_long_limits};
use zklock_testkit::{MariaDb, Proxy, Request, Rule, wait_until};

use super::{
    Connection, Shop,
    inner::{Inner, Order, copies, create_tables, insert},
    pool_of,
};

const STATEMENT_WITH_WARNING: &str = "DO CAST('text' AS SIGNED)";
const STATEMENT_WITH_ERROR: &str = "DO no_such_column";
const WRITE_TO_JOURNAL: &str = "INSERT INTO journal VALUES (1)";
const READ_COMMITTED: &str = "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED";

/// The transaction in which a transfer runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outer {
    /// The body ignores the errors of one statement and of its inner call.
    Careless,
    /// The call has `retry`, and its body returns every error.
    WithRetry,
    /// The same as `WithRetry`, but with `once` and a nested `Transaction`.
    WithRetryAndOnce,
    /// The transaction has no lock of its own, and its body goes on after an error of the inner call. The body stops
    /// only after a conflict in a statement of its own.
    WithoutLock,
}

/// What happens to the inner call, apart from the migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Situation {
    Success,
    Declined,
    LockHeld,
    /// The key of `once` has a stored result.
    Repeat,
    /// The statement before the call, and that of its body, each leave a warning. The server lists the conditions of
    /// the previous statement together with a conflict.
    Warnings,
    /// The body returns the error of a statement.
    FailedStatement,
    /// The body writes to a non-transactional table.
    SurvivingWrite,
    /// The statement before the call writes to a non-transactional table.
    EarlierSurvivingWrite,
}

/// A debit of the entry `id`, an optional inner call, and a credit of the entry `-id`.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    id: i64,
    outer: Outer,
    inner: Option<(Inner, Situation)>,
}

async fn shared_node() -> Result<&'static MariaDb> {
    static NODE: OnceCell<MariaDb> = OnceCell::const_new();

    Ok(NODE.get_or_try_init(|| MariaDb::builder().galera().start()).await?)
}

/// Opens a shop at the server's default level, which allows no inner locks.
async fn open(stores_locks: bool) -> Result<Shop> {
    open_on(shared_node().await?, stores_locks, "DO 0").await
}

async fn open_for_inner_locks() -> Result<Shop> {
    open_on(shared_node().await?, false, READ_COMMITTED).await
}

/// Opens a shop with the non-transactional table `journal`, which affects all databases of `node`.
async fn open_with_journal(node: &MariaDb) -> Result<Shop> {
    let shop = open_on(node, false, READ_COMMITTED).await?;
    sqlx::raw_sql("CREATE TABLE journal (id int) ENGINE = MyISAM").execute(&shop.direct).await?;
    Ok(shop)
}

async fn open_on(node: &MariaDb, stores_locks: bool, setup: &str) -> Result<Shop> {
    let url = node.create_database("galera").await?;
    let direct = create_tables(&url).await?;
    let proxy = Proxy::start(&url).await?;
    let pool = pool_of(10, &proxy.url(&url), setup).await?;
    let locks = with_long_limits(if stores_locks { &url } else { "memory:" }).pool(pool.clone()).await?;
    Ok(Shop { direct, proxy: Some(proxy), ..Shop::at(&url, locks, pool)? })
}

/// Repeats `transfer` with a migration before its first request, before its second one, and so on.
async fn migrate_before_each_request(
    shop: &Shop,
    mut transfer: Transfer,
    wrong: &mut Vec<String>,
) -> Result<i64> {
    for nth in 1.. {
        transfer.id += 1;
        let (result, has_migrated) = migrate_before_request(shop, transfer, nth).await?;

        let debits = copies(&shop.direct, transfer.id).await?;
        let credits = copies(&shop.direct, -transfer.id).await?;
        if !is_true(transfer, &result, debits, credits) {
            let result = result.map_err(|error| error.to_string());
            wrong
                .push(format!("{transfer:?}, request {nth}: {debits} debits, {credits} credits, {result:?}"));
        }
        if !has_migrated {
            break;
        }
    }
    Ok(transfer.id)
}

/// Runs `transfer` with a migration before its `nth` request. Also returns whether it has sent that many.
async fn migrate_before_request(shop: &Shop, transfer: Transfer, nth: u64) -> Result<(Result<()>, bool)> {
    let request = shop.proxy().hold_request(Request::Any, nth);
    let result = with_migration_at(shop, &request, make_transfer(shop, transfer)).await?;
    wait_for_cleanup(shop).await?;

    // An unused rule would take the place of the next transfer's rule.
    shop.proxy().heal()?;
    assert_eq!(request.has_fired(), request.seen() >= nth, "{transfer:?}, request {nth}");
    Ok((result, request.has_fired()))
}

/// Waits for the cleanup after a call, which must not count as the first request of the next one.
async fn wait_for_cleanup(shop: &Shop) -> Result<()> {
    let is_idle = async || shop.pool.num_idle() == shop.pool.size() as usize;
    Ok(wait_until(SOON, "the connections to return to the pool", is_idle).await?)
}

/// Awaits `call`, and alters the table of the entries while the proxy holds `request`.
async fn with_migration_at<T>(shop: &Shop, request: &Rule, call: impl Future<Output = T>) -> Result<T> {
    let mut call = Box::pin(call);
    let migration = async {
        request.fired().await?;
        sqlx::raw_sql("ALTER TABLE entries COMMENT 'migrated'").execute(&shop.direct).await?;
        anyhow::Ok(())
    };

    let finished = tokio::select! {
        result = &mut call => Some(result),
        migrated = migration => migrated.map(|()| None)?,
    };
    request.release();
    Ok(match finished {
        Some(result) => result,
        None => call.await,
    })
}

async fn make_transfer(shop: &Shop, transfer: Transfer) -> Result<()> {
    match transfer.outer {
        Outer::Careless => Box::pin(careless(shop, transfer)).await,
        Outer::WithRetry => Box::pin(with_retry(shop, transfer)).await,
        Outer::WithRetryAndOnce => Box::pin(with_retry_and_once(shop, transfer)).await,
        Outer::WithoutLock => Box::pin(without_lock(shop, transfer)).await,
    }
}

#[zk_lock(path = "/transfer", locks = shop.locks, transactional)]
async fn careless(shop: &Shop, transfer: Transfer, #[tx] tx: &mut Connection) -> Result<()> {
    insert(tx, transfer.id).await?;
    let _ = sqlx::raw_sql("DO 0").execute(&mut *tx).await;
    let _ = call_inner(shop, transfer, tx).await;
    Ok(insert(tx, -transfer.id).await?)
}

#[zk_lock(path = "/transfer", retry = 1, locks = shop.locks, transactional)]
async fn with_retry(shop: &Shop, transfer: Transfer, #[tx] tx: &mut Connection) -> Result<()> {
    careful_body(shop, transfer, tx).await
}

#[zk_lock(
    path = "/transfer",
    once(name = "with_retry_and_once", key = "{transfer.id}", skip(transfer)),
    retry = 1,
    locks = shop.locks,
    transactional
)]
async fn with_retry_and_once(
    shop: &Shop,
    transfer: Transfer,
    #[tx] tx: &mut Transaction<'_, MySql>,
) -> Result<()> {
    careful_body(shop, transfer, tx).await
}

async fn careful_body(shop: &Shop, transfer: Transfer, tx: &mut Connection) -> Result<()> {
    insert(tx, transfer.id).await?;
    call_inner(shop, transfer, tx).await?;
    Ok(insert(tx, -transfer.id).await?)
}

#[zklock::transactional(locks = shop.locks)]
async fn without_lock(shop: &Shop, transfer: Transfer, #[tx] tx: &mut Connection) -> Result<()> {
    insert(tx, transfer.id).await?;
    if let Err(error) = call_inner(shop, transfer, tx).await
        && error.downcast_ref::<sqlx::Error>().is_some_and(|error| is_retryable(error))
    {
        return Err(error);
    }

    Ok(insert(tx, -transfer.id).await?)
}

async fn call_inner(shop: &Shop, transfer: Transfer, tx: &mut Connection) -> Result<()> {
    let Some((inner, situation)) = transfer.inner else { return Ok(()) };
    let order = Order {
        locks: &shop.locks,
        name: if situation == Situation::LockHeld { "held" } else { "free" },
        id: if situation == Situation::Repeat { 0 } else { transfer.id },
        statement: match situation {
            Situation::Warnings => Some(STATEMENT_WITH_WARNING),
            Situation::FailedStatement => Some(STATEMENT_WITH_ERROR),
            Situation::SurvivingWrite => Some(WRITE_TO_JOURNAL),
            _ => None,
        },
        is_declined: situation == Situation::Declined,
    };

    if situation == Situation::Warnings {
        sqlx::raw_sql(STATEMENT_WITH_WARNING).execute(&mut *tx).await?;
    }
    if situation == Situation::EarlierSurvivingWrite {
        sqlx::raw_sql(WRITE_TO_JOURNAL).execute(&mut *tx).await?;
    }
    inner.call(order, tx).await
}

/// Returns whether `result` is right for a transfer that has committed these numbers of entries.
fn is_true(transfer: Transfer, result: &Result<()>, debits: usize, credits: usize) -> bool {
    let must_succeed = matches!(transfer.outer, Outer::WithRetry | Outer::WithRetryAndOnce);
    match result {
        Ok(()) => (debits, credits) == (1, 1),
        Err(_) => (debits, credits) == (0, 0) && !must_succeed,
    }
}

/// Puts the migration before each request of each of the transfers with an `inner` call.
async fn check(shop: &Shop, outer: Outer, inner: &[Option<(Inner, Situation)>]) -> Result<()> {
    let _holder = shop.locks.mutex("/inner/held").ignore_transactions().timeout(None).acquire().await?;
    if let Some(Some((inner, _))) = inner.first() {
        // This stores the result for `Situation::Repeat`.
        let order = Order::new(&shop.locks, "free", 0);
        Box::pin(shop.locks.transaction(async |tx: &mut Connection| inner.call(order, tx).await)).await?;
        wait_for_cleanup(shop).await?;
    }

    let mut id = 0;
    let mut wrong = Vec::new();
    for &inner in inner {
        id = migrate_before_each_request(shop, Transfer { id, outer, inner }, &mut wrong).await?;
    }

    assert!(wrong.is_empty(), "{} of {id} results are wrong:\n{}", wrong.len(), wrong.join("\n"));
    Ok(())
}

fn every_inner_call() -> Vec<Option<(Inner, Situation)>> {
    // On MariaDB, this form has no `once`, and is the same as `UntilCommit`.
    let forms = Inner::ALL.into_iter().filter(|&inner| inner != Inner::UntilCommitOnce);
    forms.map(|inner| Some((inner, Situation::Success))).chain([None]).collect()
}

#[tokio::test]
async fn g12_no_write_commits_after_a_conflict_that_the_body_has_ignored() -> Result<()> {
    check(&open_for_inner_locks().await?, Outer::Careless, &every_inner_call()).await?;
    check(&open(true).await?, Outer::Careless, &[None]).await
}

#[tokio::test]
async fn retry_repeats_a_conflict_at_any_request() -> Result<()> {
    check(&open_for_inner_locks().await?, Outer::WithRetry, &every_inner_call()).await?;
    check(&open(false).await?, Outer::WithRetryAndOnce, &[None]).await?;
    check(&open(true).await?, Outer::WithRetry, &[None]).await?;
    check(&open(true).await?, Outer::WithRetryAndOnce, &[None]).await
}

#[tokio::test]
async fn g12_a_call_does_not_hide_a_conflict_from_a_transaction_without_a_lock() -> Result<()> {
    use Situation::{Declined, FailedStatement, LockHeld, Repeat, Success, Warnings};

    let calls = [
        (Inner::Joined, &[Success, Declined, Warnings, FailedStatement][..]),
        (Inner::JoinedOnce, &[Success, Declined, LockHeld, Repeat, Warnings, FailedStatement]),
        (Inner::UntilCommit, &[Success, Warnings]),
    ];
    for (inner, situations) in calls {
        let calls: Vec<_> = situations.iter().map(|&situation| Some((inner, situation))).collect();
        check(&open_for_inner_locks().await?, Outer::WithoutLock, &calls).await?;
    }
    Ok(())
}

/// The server does not always warn of a surviving write, so the conflict alone must not lead to a retry.
#[tokio::test]
async fn g12_a_conflict_in_an_inner_call_does_not_repeat_a_surviving_write() -> Result<()> {
    let node = MariaDb::builder().galera().start().await?;
    let shop = open_with_journal(&node).await?;
    let clear_journal =
        async || sqlx::raw_sql("DELETE FROM journal WHERE id = 1").execute(&shop.direct).await;

    let mut transfer = Transfer { id: 0, outer: Outer::WithRetry, inner: None };
    let mut repeated = Vec::new();
    for inner in [Inner::Joined, Inner::JoinedOnce] {
        transfer.inner = Some((inner, Situation::SurvivingWrite));
        for nth in 1.. {
            transfer.id += 1;
            let (result, has_migrated) = migrate_before_request(&shop, transfer, nth).await?;
            if clear_journal().await?.rows_affected() > 1 {
                repeated.push(format!("{inner:?}, request {nth}"));
            }
            if !has_migrated {
                result?;
                assert!(nth > 1, "{inner:?} has met no conflict");
                break;
            }
        }
    }
    assert!(repeated.is_empty(), "these conflicts have repeated a write: {repeated:#?}");

    // This request claims the key, before the inner body runs.
    let request = shop.proxy().hold_request("INSERT INTO zklock_once", 1);
    transfer.id += 1;
    transfer.inner = Some((Inner::JoinedOnce, Situation::EarlierSurvivingWrite));
    let result = with_migration_at(&shop, &request, make_transfer(&shop, transfer)).await?;
    assert!(request.has_fired() && result.is_err(), "{result:?}");
    assert_eq!(clear_journal().await?.rows_affected(), 1);
    Ok(())
}

#[tokio::test]
async fn g12_a_non_transactional_table_does_not_let_writes_commit_after_a_conflict() -> Result<()> {
    let node = MariaDb::builder().galera().start().await?;
    let shop = open_with_journal(&node).await?;

    let body = async |tx: &mut Connection| {
        insert(tx, 1).await?;
        let request = shop.proxy().hold_request("RELEASE SAVEPOINT _sqlx", 1);
        let call = Inner::Joined.call(Order::new(&shop.locks, "free", 1), tx);
        assert!(with_migration_at(&shop, &request, call).await?.is_err());

        // The first statement gets the error that the call has left, and the second one reaches the server.
        insert(tx, -1).await.unwrap_err();
        let refused = insert(tx, -1).await.unwrap_err();
        assert!(refused.to_string().contains("READ ONLY"), "{refused}");
        anyhow::Ok(())
    };
    let error = Box::pin(shop.locks.transaction(body)).await.unwrap_err();

    assert!(error.is::<Error>(), "{error}");
    assert_eq!((copies(&shop.direct, 1).await?, copies(&shop.direct, -1).await?), (0, 0));
    Ok(())
}

/// A node that is cut off shows no commit either, although the other nodes may have received one.
#[tokio::test]
async fn g12_a_lookup_proves_only_a_commit() -> Result<()> {
    for stores_locks in [false, true] {
        let shop = open(stores_locks).await?;
        let transfer = |id| make_transfer(&shop, Transfer { id, outer: Outer::Careless, inner: None });
        transfer(1).await?;

        let reply = shop.proxy().swallow_reply(Request::Commit, 1);
        transfer(2).await?;
        assert!(reply.has_fired());

        shop.proxy().drop_request(Request::Commit, 1);
        let Err(error) = transfer(3).await else { panic!("a dropped COMMIT has succeeded") };
        assert!(matches!(error.downcast_ref(), Some(Error::CommitUnknown { .. })), "{error}");
        assert!(may_have_committed(&*error) && !is_retryable(&*error), "{error}");
    }
    Ok(())
}

#[tokio::test]
async fn a_connection_returns_to_its_pool_with_autocommit() -> Result<()> {
    for stores_locks in [false, true] {
        let shop = open(stores_locks).await?;
        for (id, outer) in [(1, Outer::Careless), (2, Outer::WithRetry)] {
            make_transfer(&shop, Transfer { id, outer, inner: None }).await?;
        }

        let mut connections = Vec::new();
        for _ in 0..shop.pool.options().get_max_connections() {
            connections.push(shop.pool.acquire().await?);
        }
        for connection in &mut connections {
            insert(connection, 3).await?;
        }
        assert_eq!(copies(&shop.direct, 3).await?, connections.len());
    }
    Ok(())
}
