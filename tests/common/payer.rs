//! One instance of a service with accounts, for the tests of contended calls.
//!
//! This file is compiled once for each database.

#![allow(dead_code, reason = "each executable uses only some of these helpers")]

use std::{sync::Arc, time::Duration};

use sqlx::{AssertSqlSafe, Pool, pool::PoolOptions};
use tokio::{sync::oneshot, task::JoinHandle};
use zklock::{Locks, LocksBuilder, zk_lock};
use zklock_fixtures::{
    Outcome, Problem,
    child::{hear, say},
    soon, until,
};

use super::Database;

pub(super) type Connection = <Database as sqlx::Database>::Connection;

const IS_POSTGRES: bool = matches!(<Database as sqlx::Database>::NAME.as_bytes(), b"PostgreSQL");

/// Counts the connections that wait for a lock inside this database.
pub(super) const WAITERS: &str = if IS_POSTGRES {
    "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
     AND wait_event = 'advisory' AND query LIKE '%zklock_begin%'"
} else {
    "SELECT count(*) FROM information_schema.processlist WHERE db = DATABASE() AND state = 'User lock'"
};

/// On PostgreSQL, counts the advisory locks in this database. A holder of `/accounts/1` has at least one.
/// On MariaDB, returns 1 if a connection holds the named lock for which calls on `/accounts/1` wait.
pub(super) const NAMED_LOCKS: &str = if IS_POSTGRES {
    "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' \
     AND database = (SELECT oid FROM pg_database WHERE datname = current_database())"
} else {
    "SELECT count(*) FROM zklock_server WHERE IS_USED_LOCK(\
     CONCAT('zklock:', LEFT(SHA2(CONCAT(ensemble, '/accounts/1'), 256), 48))) IS NOT NULL"
};

pub(super) struct Payer {
    pub(super) locks: Locks,
    pub(super) pool: Pool<Database>,
}

/// Where a call got its lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Transaction,
    Queue,
}

impl Payer {
    /// Creates the table of payments, and returns an instance named `holder`.
    pub(super) async fn create(url: &str) -> Outcome<Arc<Self>> {
        let payer = Self::open(url, "holder", 20).await?;
        sqlx::raw_sql("CREATE TABLE payments (account BIGINT NOT NULL, number BIGINT NOT NULL)")
            .execute(&payer.pool)
            .await?;
        Ok(payer)
    }

    pub(super) async fn open(url: &str, name: &str, connections: u32) -> Outcome<Arc<Self>> {
        Self::with(PoolOptions::new().max_connections(connections).connect(url).await?, |locks| {
            locks.identity(name)
        })
        .await
    }

    /// The session never expires during a test, so a dead process's queue entry would block its path.
    pub(super) async fn with(
        pool: Pool<Database>,
        set: impl FnOnce(LocksBuilder) -> LocksBuilder,
    ) -> Outcome<Arc<Self>> {
        let locks = Locks::database(pool.clone()).session_timeout(Duration::from_mins(10)).default_wait(None);
        Ok(Arc::new(Self { locks: set(locks.default_timeout(Duration::from_mins(1))).await?, pool }))
    }

    /// Returns the number of this payment among those of its account.
    #[zk_lock(path = "/accounts/{id}", wait = wait, locks = self.locks, transactional)]
    pub(super) async fn pay(
        &self,
        id: i64,
        wait: Option<Duration>,
        #[tx] tx: &mut Connection,
    ) -> Result<i64, Problem> {
        record(id, tx).await
    }

    #[zk_lock(path = "/accounts/{id}", fair = false, locks = self.locks, transactional)]
    pub(super) async fn pay_unfairly(&self, id: i64, #[tx] tx: &mut Connection) -> Result<Form, Problem> {
        record(id, tx).await?;
        form(id, tx).await
    }

    #[zk_lock(path = ["/accounts/{from}", "/accounts/{to}"], locks = self.locks, transactional)]
    pub(super) async fn transfer(
        &self,
        from: i64,
        to: i64,
        #[tx] tx: &mut Connection,
    ) -> Result<Form, Problem> {
        record(from, tx).await?;
        record(to, tx).await?;
        form(from, tx).await
    }

    /// Holds the transaction locks of two accounts, which may be the same, until `Held::release`.
    pub(super) async fn hold(self: &Arc<Self>, ids: [i64; 2]) -> Outcome<Held> {
        // On a busy machine, an attempt can time out and fall back to the queue.
        soon("a transaction lock", async {
            loop {
                let ((started, form), (release, released)) = (oneshot::channel(), oneshot::channel());
                let payer = self.clone();
                let call = tokio::spawn(async move { payer.keep(ids[0], ids[1], started, released).await });
                let held = Held { release, call };
                if form.await? == Form::Transaction {
                    return Ok(held);
                }
                held.release().await?;
            }
        })
        .await
    }

    #[zk_lock(path = ["/accounts/{one}", "/accounts/{other}"], locks = self.locks, transactional)]
    async fn keep(
        &self,
        one: i64,
        other: i64,
        started: oneshot::Sender<Form>,
        released: oneshot::Receiver<()>,
        #[tx] tx: &mut Connection,
    ) -> Result<(), Problem> {
        let _ = started.send(form(one, tx).await?);
        let _ = released.await;
        Ok(())
    }

    pub(super) async fn count(&self, query: &str) -> Outcome<i64> {
        Ok(number(query.to_owned(), &mut *self.pool.acquire().await?).await?)
    }

    /// Waits until a call waits for the account, and returns where it does so.
    pub(super) async fn waiter(&self, id: i64) -> Outcome<Form> {
        soon("a waiter", async {
            loop {
                if self.count(WAITERS).await? > 0 {
                    return Ok(Form::Transaction);
                } else if self.count(&entries(id)).await? > 0 {
                    return Ok(Form::Queue);
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        })
        .await
    }

    pub(super) async fn until_none(&self, query: &str) -> Outcome {
        until(query, async || self.count(query).await.is_ok_and(|count| count == 0)).await
    }

    /// Returns the number of payments, after checking that no two of them have read the same state.
    pub(super) async fn payments(&self) -> Outcome<i64> {
        let all = self.count("SELECT count(*) FROM payments").await?;
        let distinct = self.count("SELECT count(*) FROM (SELECT DISTINCT * FROM payments) p").await?;
        assert_eq!(distinct, all, "an update was lost");
        Ok(all)
    }
}

pub(super) struct Held {
    release: oneshot::Sender<()>,
    call: JoinHandle<Result<(), Problem>>,
}

impl Held {
    pub(super) async fn release(self) -> Outcome {
        drop(self.release);
        Ok(self.call.await??)
    }
}

/// Reads and writes separately, so that only the lock keeps two payments from getting one number.
pub(super) async fn record(id: i64, tx: &mut Connection) -> Result<i64, Problem> {
    let number = number(format!("SELECT count(*) FROM payments WHERE account = {id}"), tx).await?;
    sqlx::raw_sql(AssertSqlSafe(format!("INSERT INTO payments VALUES ({id}, {number})"))).execute(tx).await?;
    Ok(number)
}

/// Returns a query that counts the queue entries of an account.
pub(super) fn entries(id: i64) -> String {
    format!("SELECT count(*) FROM zklock_line WHERE path = '/accounts/{id}'")
}

async fn form(id: i64, tx: &mut Connection) -> Result<Form, Problem> {
    Ok(if number(entries(id), tx).await? == 0 { Form::Transaction } else { Form::Queue })
}

async fn number(query: String, connection: &mut Connection) -> sqlx::Result<i64> {
    sqlx::Row::try_get(&sqlx::raw_sql(AssertSqlSafe(query)).fetch_all(connection).await?[0], 0)
}

/// Makes one unfair payment into the account that the parent names, and says whether it committed.
pub(crate) async fn child(url: &str) -> Outcome {
    // The parent waits for this limit after it has paused the process. A slow call must not reach it.
    let payer =
        Payer::with(Pool::connect(url).await?, |locks| locks.default_timeout(Duration::from_secs(6))).await?;
    // The first call of a process looks up the tables, which would use up the brief wait.
    let _ = payer.pay_unfairly(-1).await;
    say("ready");
    let paid = payer.pay_unfairly(hear()?.parse()?).await;
    say(&format!("paid {}", paid.is_ok()));
    payer.locks.close().await;
    Ok(())
}

pub(super) const ROUNDS: std::ops::Range<i64> = 1..50;
pub(super) const NEVER_CAUGHT: &str = "no call waited in the database";

/// Checks that the server holds no named lock for account 1, and that a call can take a transaction
/// lock again. A named lock that was left behind would make every call wait, although the path is free.
pub(super) async fn assert_no_named_lock(payer: &Payer) -> Outcome {
    payer.until_none(NAMED_LOCKS).await?;
    let before = payer.payments().await?;
    for round in ROUNDS {
        if payer.pay_unfairly(1).await? == Form::Transaction {
            assert_eq!(payer.payments().await?, before + round);
            return Ok(());
        }
    }
    Err("no later call got a transaction lock".into())
}
