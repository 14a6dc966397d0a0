//! On MariaDB and MySQL, `retry` repeats an attempt that was rolled back, but no write that has survived in a
//! non-transactional table. Such a table affects all databases of its server, so each test starts a server.

use std::sync::atomic::Ordering;

use anyhow::Result;
use zklock::{
    sqlx::{AssertSqlSafe, MySql, MySqlConnection, MySqlPool, Transaction, query, raw_sql},
    zk_lock,
};
use zklock_fixtures::{PATIENCE, patient, soon};
use zklock_testkit::{MariaDb, Proxy, Request};

use crate::reconnecting::Reconnecting;

const SCHEMA: &str = "
    CREATE TABLE accounts (id int PRIMARY KEY, balance decimal(12, 2));
    INSERT INTO accounts VALUES (1, 10), (2, 10);
    CREATE TABLE ledger (amount decimal(12, 2));
    CREATE TABLE imports (id int);
    CREATE TRIGGER post AFTER INSERT ON ledger FOR EACH ROW UPDATE accounts SET balance = 10 WHERE id = 2;
    CREATE PROCEDURE credit() UPDATE accounts SET balance = 10 WHERE id = 2;
    CREATE PROCEDURE credit_with_handler() BEGIN
        DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
        CALL credit();
    END";

const LOCK_FIRST: &str = "SELECT * FROM accounts WHERE id = 1 FOR UPDATE";
const UPDATE: &str = "UPDATE accounts SET balance = 10 WHERE id = 2";
const ROUND: &str = "UPDATE accounts SET balance = 10.001 + id";

/// The server gives the same warning for a temporary table as for a write that has survived.
const TEMPORARY_TABLE: &str = "CREATE TEMPORARY TABLE drafts (id int); INSERT INTO drafts VALUES (1)";

/// The engines of the table `journal`, each with the number of runs that a call may make.
const ENGINES: [(&str, u32); 2] = [("InnoDB", 2), ("MyISAM", 1)];

type Shop = zklock_fixtures::Shop<MySql>;

/// Opens a shop whose calls use `direct`, unless they name the pool behind the proxy.
async fn open(server: &MariaDb, engine: &str) -> Result<Shop> {
    let url = server.create_database("surviving").await?;
    let (direct, proxy) = (MySqlPool::connect(&url).await?, Proxy::start(&url).await?);
    let schema = format!("CREATE TABLE journal (id int) ENGINE = {engine}; {SCHEMA}");
    raw_sql(AssertSqlSafe(schema)).execute(&direct).await?;
    let pool = MySqlPool::connect(&proxy.url(&url)).await?;
    let locks = patient("memory:").default_timeout(PATIENCE).pool(direct.clone()).await?;
    Ok(Shop { direct, proxy: Some(proxy), ..Shop::at(&url, locks, pool)? })
}

/// In the first run, `statement` finds account 2 locked by a larger transaction.
#[zk_lock(path = "/orders/1", locks = shop.locks, retry = 3, transactional)]
async fn meet_rival(
    shop: &Shop,
    statement: &str,
    deadlocks: bool,
    #[tx] tx: &mut MySqlConnection,
) -> Result<()> {
    if write_journal(shop, tx).await? > 1 {
        return Ok(());
    }
    raw_sql(LOCK_FIRST).execute(&mut *tx).await?;
    let mut rival = begin_rival(shop).await?;
    let (result, won) = tokio::join!(
        raw_sql(AssertSqlSafe(statement)).execute(tx),
        raw_sql(if deadlocks { LOCK_FIRST } else { "DO 0" }).execute(&mut *rival),
    );
    won.unwrap();
    rival.rollback().await?;
    Err(result.unwrap_err().into())
}

/// Runs `body` in a transaction that can keep inner locks.
#[zk_lock(path = "/checkout", locks = shop.locks, transactional(isolation = "read committed"))]
async fn check_out<T>(
    shop: &Shop,
    body: impl AsyncFnOnce(&mut MySqlConnection) -> Result<T>,
    #[tx] tx: &mut MySqlConnection,
) -> Result<T> {
    body(tx).await
}

/// Reads only the first row of a query, so the deadlock at its second row answers zklock's next statement.
#[zk_lock(
    path = "/orders/{id}",
    locks = shop.locks,
    once(name = "miss_deadlock", key = "{id}"),
    transactional
)]
async fn miss_deadlock(shop: &Shop, id: u32, #[tx(join)] tx: &mut MySqlConnection) -> Result<()> {
    write_journal(shop, tx).await?;
    raw_sql(LOCK_FIRST).execute(&mut *tx).await?;

    let mut rival = begin_rival(shop).await?;
    let (first_row, won) = tokio::join!(
        query("SELECT id FROM accounts ORDER BY id FOR UPDATE").fetch_one(tx),
        raw_sql(LOCK_FIRST).execute(&mut *rival),
    );
    first_row.unwrap();
    won.unwrap();
    Ok(rival.rollback().await?)
}

#[zk_lock(path = "/payment", locks = shop.locks, once(name = "claim"), transactional)]
async fn claim(shop: &Shop, #[tx(join)] _tx: &mut MySqlConnection) -> Result<()> {
    Ok(())
}

/// Begins a transaction that has locked account 2, and that is large enough to win a deadlock.
async fn begin_rival(shop: &Shop) -> Result<Transaction<'static, MySql>> {
    // The rival writes to the journal too, because `InnoDB` prefers a victim that it can undo completely.
    let mut rival = shop.direct.begin().await?;
    let imports = ["(1)"; 200].join(", ");
    let writes = format!("INSERT INTO journal VALUES (2); INSERT INTO imports VALUES {imports}; {UPDATE}");
    raw_sql(AssertSqlSafe(writes)).execute(&mut *rival).await?;
    Ok(rival)
}

/// Creates the tables that a call would otherwise create in the middle of a deadlock.
async fn create_zklock_tables(shop: &Shop) -> Result<()> {
    let tables = format!("{}; {}", zklock::fence_table_sql::<MySql>(), zklock::once_table_sql::<MySql>());
    Ok(raw_sql(AssertSqlSafe(tables)).execute(&shop.direct).await.map(drop)?)
}

/// The first run loses `message`. The database then stays unreachable until the next attempt.
#[zk_lock(
    path = "/orders/{id}",
    locks = shop.locks,
    once(name = "meet_outage", key = "{id}", skip(pool, message)),
    retry = 3,
    transactional(pool = **pool)
)]
async fn meet_outage(
    shop: &Shop,
    pool: &Reconnecting<'_, MySql>,
    id: u32,
    message: Request,
    #[tx] tx: &mut MySqlConnection,
) -> Result<()> {
    if write_journal(shop, tx).await? == 1 {
        drop(shop.proxy().drop_request(message, 1));
        shop.proxy().refuse();
    }
    Ok(())
}

/// Does the same as `meet_outage`, but a statement of the body meets the outage.
#[zk_lock(
    path = "/orders/3",
    locks = shop.locks,
    once(name = "meet_outage_in_body", skip(pool)),
    retry = 3,
    transactional(pool = **pool)
)]
async fn meet_outage_in_body(
    shop: &Shop,
    pool: &Reconnecting<'_, MySql>,
    #[tx] tx: &mut MySqlConnection,
) -> Result<()> {
    if write_journal(shop, tx).await? == 1 {
        shop.proxy().refuse();
        shop.proxy().cut();
    }
    Ok(raw_sql("DO 0").execute(tx).await.map(drop)?)
}

/// The server is read-only during one statement of the first run.
#[zk_lock(
    path = "/orders/4",
    locks = shop.locks,
    once(name = "meet_demotion"),
    retry = 3,
    transactional(pool = pool)
)]
async fn meet_demotion(shop: &Shop, pool: &MySqlPool, #[tx] tx: &mut MySqlConnection) -> Result<()> {
    if write_journal(shop, tx).await? > 1 {
        return Ok(());
    }
    raw_sql("SET GLOBAL read_only = 1").execute(&shop.direct).await?;
    let refused = raw_sql(UPDATE).execute(tx).await.unwrap_err();
    raw_sql("SET GLOBAL read_only = 0").execute(&shop.direct).await?;
    Err(refused.into())
}

/// Returns the number of this run of a body, counted from 1.
async fn write_journal(shop: &Shop, tx: &mut MySqlConnection) -> Result<u32> {
    raw_sql("INSERT INTO journal VALUES (1)").execute(tx).await?;
    Ok(shop.runs.fetch_add(1, Ordering::Relaxed) + 1)
}

/// Returns how many bodies have run and how many of their rows exist, and resets both numbers.
async fn runs_and_rows(shop: &Shop) -> Result<(u32, u64)> {
    let rows = raw_sql("DELETE FROM journal WHERE id = 1").execute(&shop.direct).await?.rows_affected();
    Ok((shop.runs.swap(0, Ordering::Relaxed), rows))
}

/// On MySQL, the next test uses the same server.
async fn drop_journal(shop: &Shop) -> Result<()> {
    Ok(raw_sql("DROP TABLE journal").execute(&shop.direct).await.map(drop)?)
}

#[tokio::test]
async fn g12_a_deadlock_with_a_note_is_retried_unless_a_write_has_survived() -> Result<()> {
    let server = MariaDb::start().await?;
    for (engine, runs) in ENGINES {
        let shop = open(&server, engine).await?;
        for statement in [
            UPDATE,
            ROUND,
            "INSERT IGNORE INTO accounts VALUES (1, 0), (2, 0)",
            "INSERT INTO ledger VALUES (1)",
            "INSERT INTO ledger VALUES (1.001)",
            "CALL credit()",
        ] {
            let result = soon("the call", Box::pin(meet_rival(&shop, statement, true))).await;
            assert_eq!(runs_and_rows(&shop).await?, (runs, 1), "{engine}, {statement}: {result:?}");
        }
        // The handler hides a surviving write, and the role may be unable to see the table that has it.
        let result = soon("the call", Box::pin(meet_rival(&shop, "CALL credit_with_handler()", true))).await;
        let is_mariadb = server.sql(&server.url(), "SELECT VERSION()").await?.contains("MariaDB");
        assert_eq!(runs_and_rows(&shop).await?.0, if is_mariadb { 1 } else { runs }, "{engine}: {result:?}");
        // A full list of conditions has no room for the warning about surviving writes.
        for (limit, statement) in [(1, UPDATE), (2, ROUND)] {
            let statement = format!("SET max_error_count = {limit}; {statement}");
            soon("the call", Box::pin(meet_rival(&shop, &statement, true))).await.unwrap_err();
            assert_eq!(runs_and_rows(&shop).await?.0, 1, "{engine}, {statement}");
        }
        drop_journal(&shop).await?;
    }
    Ok(())
}

#[tokio::test]
async fn g12_a_lock_timeout_that_ends_the_transaction_is_retried_unless_a_write_has_survived() -> Result<()> {
    let server = MariaDb::builder().option("--innodb-rollback-on-timeout").start().await?;
    for (engine, runs) in ENGINES {
        let shop = open(&server, engine).await?;
        for (before, runs) in [("DO 0", runs), ("COMMIT", 1)] {
            let statement = format!("{before}; SET innodb_lock_wait_timeout = 1; {UPDATE}");
            let result = soon("the call", Box::pin(meet_rival(&shop, &statement, false))).await;
            assert_eq!(runs_and_rows(&shop).await?, (runs, 1), "{engine}, {before}: {result:?}");
        }
        drop_journal(&shop).await?;
    }
    Ok(())
}

#[tokio::test]
async fn g12_a_deadlock_that_the_body_has_missed_is_retryable_unless_a_write_has_survived() -> Result<()> {
    let server = MariaDb::start().await?;
    for (engine, has_survived) in [("InnoDB", false), ("MyISAM", true)] {
        let shop = open(&server, engine).await?;
        create_zklock_tables(&shop).await?;

        let body = async |tx: &mut MySqlConnection| Box::pin(miss_deadlock(&shop, 1, tx)).await;
        let error = soon("the call", Box::pin(check_out(&shop, body))).await.unwrap_err();

        assert_eq!(runs_and_rows(&shop).await?, (1, u64::from(has_survived)), "{engine}: {error}");
        assert_eq!(zklock::may_have_committed(&*error), has_survived, "{engine}: {error}");
        assert_eq!(zklock::is_retryable(&*error), !has_survived, "{engine}: {error}");
        drop_journal(&shop).await?;
    }
    Ok(())
}

#[tokio::test]
async fn g12_no_write_commits_after_a_deadlock_at_a_once_key() -> Result<()> {
    let server = MariaDb::start().await?;
    for (engine, statement) in [("InnoDB", "DO 0"), ("InnoDB", TEMPORARY_TABLE), ("MyISAM", "DO 0")] {
        let shop = open(&server, engine).await?;
        create_zklock_tables(&shop).await?;

        let body = async |tx: &mut MySqlConnection| {
            write_journal(&shop, tx).await?;
            raw_sql(statement).execute(&mut *tx).await?;
            raw_sql(LOCK_FIRST).execute(&mut *tx).await?;

            // At REPEATABLE READ, this also locks the gap into which the call inserts its key.
            let mut rival = begin_rival(&shop).await?;
            raw_sql("SELECT * FROM zklock_once FOR UPDATE").execute(&mut *rival).await?;
            let (lost, won) =
                tokio::join!(Box::pin(claim(&shop, &mut *tx)), raw_sql(LOCK_FIRST).execute(&mut *rival));
            won?;
            rival.rollback().await?;

            drop(raw_sql("INSERT INTO imports VALUES (2)").execute(tx).await);
            lost
        };
        let lost = soon("the call", Box::pin(check_out(&shop, body))).await;

        let error: zklock::Error = lost.unwrap_err().downcast()?;
        assert!(matches!(error, zklock::Error::TransactionEnded { .. }), "{engine}: {error}");
        let has_survived = engine == "MyISAM";
        let advice = (error.may_have_committed(), error.is_retryable());
        assert_eq!(advice, (has_survived, !has_survived), "{engine}, {statement}: {error}");

        assert_eq!(shop.count("imports").await?, 0, "{engine}");
        drop_journal(&shop).await?;
    }
    Ok(())
}

#[tokio::test]
async fn g12_a_busy_inner_lock_invites_no_repeat_of_a_surviving_write() -> Result<()> {
    const DISCONNECT: &str = "KILL CONNECTION_ID()";

    let server = MariaDb::start().await?;
    for (engine, statement) in [
        ("InnoDB", "DO 0"),
        ("InnoDB", TEMPORARY_TABLE),
        ("InnoDB", DISCONNECT),
        ("MyISAM", "DO 0"),
        ("MyISAM", DISCONNECT),
    ] {
        let shop = open(&server, engine).await?;
        let locks = shop.locks.clone();
        let _holder = locks.mutex("/stock").ignore_transactions().timeout(None).acquire().await?;

        let body = async |tx: &mut MySqlConnection| {
            write_journal(&shop, tx).await?;
            let sent = raw_sql(statement).execute(&mut *tx).await;
            assert_eq!(sent.is_err(), statement == DISCONNECT, "{sent:?}");
            anyhow::Ok(locks.mutex("/stock").wait(std::time::Duration::ZERO).acquire().await?)
        };
        let error = Box::pin(check_out(&shop, body)).await.unwrap_err();

        let has_survived = engine == "MyISAM";
        assert_eq!(runs_and_rows(&shop).await?, (1, u64::from(has_survived)), "{engine}: {error}");
        assert!(matches!(error.downcast_ref(), Some(zklock::Error::Busy { .. })), "{engine}: {error}");
        let advice = (zklock::may_have_committed(&*error), zklock::is_retryable(&*error));
        assert_eq!(advice, (has_survived, !has_survived), "{engine}, {statement}: {error}");
        drop_journal(&shop).await?;
    }
    Ok(())
}

#[tokio::test]
async fn g14_an_outage_is_retried_unless_a_write_may_have_survived() -> Result<()> {
    let server = MariaDb::start().await?;
    for (engine, runs) in ENGINES {
        let shop = open(&server, engine).await?;
        let pool = Reconnecting { pool: &shop.pool, proxy: shop.proxy() };
        for (id, message) in [(1, Request::Any), (2, Request::Commit)] {
            let result = soon("the call", Box::pin(meet_outage(&shop, &pool, id, message))).await;
            assert_eq!(runs_and_rows(&shop).await?, (runs, 1), "{engine}, {id}: {result:?}");
            let advice =
                result.map_err(|error| (zklock::may_have_committed(&*error), zklock::is_retryable(&*error)));
            assert_eq!(advice, if runs == 2 { Ok(()) } else { Err((true, false)) });
        }

        let result = soon("the call", Box::pin(meet_outage_in_body(&shop, &pool))).await;
        assert_eq!(
            (runs_and_rows(&shop).await?, result.is_ok()),
            ((runs, 1), runs == 2),
            "{engine}: {result:?}"
        );
        drop_journal(&shop).await?;
    }
    Ok(())
}

#[tokio::test]
async fn g14_a_demotion_under_the_body_is_retried_unless_a_write_has_survived() -> Result<()> {
    let server = MariaDb::start().await?;
    for (engine, runs) in ENGINES {
        let shop = open(&server, engine).await?;
        // `read_only` does not apply to the administrator.
        raw_sql("CREATE USER IF NOT EXISTS shop; GRANT ALL ON * TO shop").execute(&shop.direct).await?;
        let pool = MySqlPool::connect_with((*shop.direct.connect_options()).clone().username("shop")).await?;

        let result = soon("the call", Box::pin(meet_demotion(&shop, &pool))).await;
        assert_eq!(
            (runs_and_rows(&shop).await?, result.is_ok()),
            ((runs, 1), runs == 2),
            "{engine}: {result:?}"
        );
        drop_journal(&shop).await?;
    }
    Ok(())
}
