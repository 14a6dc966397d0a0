//! Tests that a call which is dropped, or which loses its lock, leaves its connection's session settings as they were.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use zklock::{
    Error, Locks,
    sqlx::{self, MySql, MySqlPool, Row as _, mysql::MySqlPoolOptions},
};
use zklock_fixtures::{empty, pause, with_long_limits};
use zklock_testkit::{Proxy, Request};

use super::{
    Connection,
    blocked_repeats::LOSE_DEADLOCK,
    conflicts::outdate_snapshot,
    inner::{Inner, Order, copies, create_tables, insert},
};

/// Returns the session's settings, except those that change by themselves. The size of the history matters only
/// while `profiling` is on.
async fn settings(pool: &MySqlPool) -> Result<Vec<(String, String)>> {
    let show = "SHOW SESSION VARIABLES WHERE Variable_name NOT IN ('timestamp', 'pseudo_thread_id', 'last_gtid', \
                'warning_count', 'error_count', 'statement_id', 'profiling_history_size') \
                AND Variable_name NOT LIKE 'gtid%' AND Variable_name NOT LIKE 'rand_seed%'";
    let rows = sqlx::raw_sql(show).fetch_all(pool).await?;
    rows.iter()
        .map(|row| Ok((row.try_get_unchecked(0)?, row.try_get_unchecked(1).unwrap_or_default())))
        .collect()
}

/// The text of the statement that turns `profiling` on.
const TURN_ON: &str = "profiling_history_size = 100, profiling = 1";

/// A pool with one connection behind a proxy, and a second pool that bypasses the proxy.
struct Session {
    pool: MySqlPool,
    direct: MySqlPool,
    proxy: Proxy,
    locks: Locks,
    usual: Vec<(String, String)>,
}

impl Session {
    async fn open(url: &str, options: MySqlPoolOptions) -> Result<Self> {
        let direct = create_tables(url).await?;
        let proxy = Proxy::start(url).await?;
        let pool = options.max_connections(1).connect(&proxy.url(url)).await?;
        let locks = with_long_limits("memory:").pool(direct.clone()).await?;
        let usual = settings(&pool).await?;
        Ok(Self { pool, direct, proxy, locks, usual })
    }

    /// Calls `inner` after another holder has outdated the snapshot of `tx`, which makes it turn `profiling` on.
    async fn call(&self, inner: Inner, tx: &mut Connection) -> Result<()> {
        outdate_snapshot(&self.locks, &self.direct, tx).await?;
        inner.call(Order { statement: Some("DO 0"), ..Order::new(&self.locks, "free", 0) }, tx).await
    }

    async fn changed_settings(&self) -> Result<Vec<(String, String)>> {
        let current = settings(&self.pool).await?;
        Ok(current.into_iter().filter(|setting| !self.usual.contains(setting)).collect())
    }

    /// Drops the transaction at each of its requests in turn, and checks the settings afterwards.
    async fn drop_at_each_request(&self, outer: Outer, inner: Inner) -> Result<()> {
        for nth in 1.. {
            let reply = self.proxy.hold_reply(Request::Any, nth);
            let turned_on = self.proxy.count(TURN_ON);
            let body = async |tx: &mut Connection| self.call(inner, tx).await;
            let has_ended = tokio::select! {
                () = Box::pin(outer.run(&self.locks, &self.pool, body)) => true,
                fired = reply.fired() => fired.map(|()| false)?,
            };
            self.proxy.heal()?;

            let changed = self.changed_settings().await?;
            ensure!(changed.is_empty(), "{inner:?}, dropped at request {nth}, has left {changed:?}");
            if has_ended {
                ensure!(nth > 5, "{inner:?} has ended after {nth} requests");
                ensure!(turned_on.seen() > 0, "{inner:?} has not turned profiling on");
                break;
            }
        }
        Ok(())
    }

    /// Breaks the inner lock at the `nth` request. Returns `false` if the transaction has sent fewer requests.
    async fn break_at(&self, outer: Outer, inner: Inner, nth: u64) -> Result<bool> {
        for _ in 0..20 {
            let reply = self.proxy.hold_reply(Request::Any, nth);
            let turned_on = self.proxy.count(TURN_ON);
            let body = async |tx: &mut Connection| self.call(inner, tx).await;
            let mut call = Box::pin(outer.run(&self.locks, &self.pool, body));
            let is_pending = tokio::select! {
                () = &mut call => false,
                fired = reply.fired() => fired.map(|()| true)?,
            };

            let start = Instant::now();
            if is_pending {
                for holder in &self.locks.admin().show("/inner/free").await?.holders {
                    self.locks.admin().break_lock(holder).await?;
                }
                // The call is polled first, so it sees that its lock has ended before it gets the reply.
                tokio::join!(biased; call, async { self.proxy.heal() }).1?;
            } else {
                ensure!(turned_on.seen() > 0, "{inner:?} has not turned profiling on");
                self.proxy.heal()?;
            }
            let may_have_given_up = outer == Outer::Application && start.elapsed() >= WAIT_FOR_REPLY;

            let changed = self.changed_settings().await?;
            if changed.is_empty() {
                return Ok(is_pending);
            }
            ensure!(may_have_given_up, "{inner:?} in {outer:?} has left {changed:?} at request {nth}");
            self.pool.acquire().await?.close().await?;
        }
        bail!("{inner:?} in {outer:?} has never restored its settings at request {nth}")
    }
}

/// How long a call without its lock waits at least for a pending reply. If the machine is slower than that, the call
/// sends no further statement, and only a transaction of zklock can still restore the setting.
const WAIT_FOR_REPLY: Duration = Duration::from_millis(100);

/// The owner of the transaction around an inner call.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Outer {
    LockedCall,
    Application,
}

impl Outer {
    /// Runs `body` in a transaction on `pool`, and ignores the result.
    async fn run(
        self,
        locks: &Locks,
        pool: &MySqlPool,
        body: impl AsyncFnOnce(&mut Connection) -> Result<()>,
    ) {
        match self {
            Self::LockedCall => drop(locks.mutex("/order").transaction_on::<MySql, _, _>(pool, body).await),
            Self::Application => {
                let mut tx = pool.begin().await.expect("the pool has a connection");
                drop(body(&mut tx).await);
            }
        }
    }
}

#[tokio::test]
async fn a_call_that_is_dropped_at_any_request_leaves_no_setting() -> Result<()> {
    let (url, _owner) = empty::mariadb().await?;
    let session = Session::open(&url, MySqlPoolOptions::new()).await?;

    for inner in [Inner::Joined, Inner::UntilCommit, Inner::Mutex, Inner::Reader] {
        session.drop_at_each_request(Outer::LockedCall, inner).await?;
    }
    Ok(())
}

/// The manual recommends this hook, because a dropped call cannot restore the setting in such a transaction.
#[tokio::test]
async fn the_pool_can_turn_profiling_off_after_a_transaction_of_the_application() -> Result<()> {
    let options = MySqlPoolOptions::new().after_release(|connection, _| {
        Box::pin(async move { sqlx::raw_sql("SET profiling = 0").execute(connection).await.map(|_| true) })
    });
    let (url, _owner) = empty::mariadb().await?;
    let session = Session::open(&url, options).await?;

    let mut tx = session.pool.begin().await?;
    outdate_snapshot(&session.locks, &session.direct, &mut tx).await?;

    let (at, mut paused) = pause();
    let body = async |_: &mut Connection| {
        at.here().await;
        anyhow::Ok(())
    };
    let lock = session.locks.mutex("/inner/free");
    tokio::select! {
        result = Box::pin(lock.transaction_on::<MySql, _, _>(&mut *tx, body)) => bail!("{result:?}"),
        reached = paused.reached() => assert!(reached.is_ok(), "{reached:?}"),
    }
    drop(tx);

    assert_eq!(session.changed_settings().await?, []);
    Ok(())
}

#[tokio::test]
async fn a_call_that_loses_its_lock_at_any_request_leaves_no_setting() -> Result<()> {
    let (url, _owner) = empty::mariadb().await?;
    let session = Session::open(&url, MySqlPoolOptions::new()).await?;

    let forms = [
        (Outer::LockedCall, Inner::Joined),
        (Outer::LockedCall, Inner::UntilCommit),
        (Outer::LockedCall, Inner::Mutex),
        (Outer::LockedCall, Inner::Hidden),
        (Outer::Application, Inner::Joined),
        (Outer::Application, Inner::UntilCommit),
    ];
    for (outer, inner) in forms {
        let mut nth = 1;
        while session.break_at(outer, inner, nth).await? {
            nth += 1;
        }
        assert!(nth > 5, "{inner:?} has ended after {nth} requests");
    }
    Ok(())
}

/// Galera can answer any statement with a conflict. The procedure stands in for that.
#[tokio::test]
async fn g12_a_conflict_is_reported_if_it_answers_the_restoring_of_profiling() -> Result<()> {
    let (url, _owner) = empty::mariadb().await?;
    let session = Session::open(&url, MySqlPoolOptions::new()).await?;
    sqlx::raw_sql(LOSE_DEADLOCK).execute(&session.direct).await?;

    // On a slow machine, the call may stop waiting for a reply.
    for _ in 0..20 {
        let mut tx = session.pool.begin().await?;
        insert(&mut tx, 1).await?;
        session.proxy.interrupt("SHOW PROFILES", 1, 0);
        let conflict = session.proxy.replace_request("SET profiling = IF", 1, "CALL lose_deadlock()");
        let error = session.call(Inner::Joined, &mut tx).await.unwrap_err();
        session.proxy.heal()?;

        if conflict.has_fired() && matches!(error.downcast_ref(), Some(Error::TransactionEnded { .. })) {
            assert!(insert(&mut tx, 2).await.is_err());
            assert_eq!(copies(&session.direct, 1).await? + copies(&session.direct, 2).await?, 0);
            return Ok(());
        }
    }
    bail!("no call has reported the conflict")
}
