//! Tests that a call which is dropped, or which loses its lock, leaves its connection's session settings as they were.

use anyhow::{Result, ensure};
use zklock::{
    Locks,
    sqlx::{self, MySqlPool, Row as _},
};
use zklock_fixtures::{empty, mariadb::pool_with, with_long_limits};
use zklock_testkit::{Proxy, Request};

use super::{
    Connection,
    inner::{Inner, Order, create_tables},
};

/// Returns the session's settings, except those that change by themselves.
async fn settings(pool: &MySqlPool) -> Result<Vec<(String, String)>> {
    let show = "SHOW SESSION VARIABLES WHERE Variable_name NOT IN ('timestamp', 'pseudo_thread_id', 'last_gtid', \
                'warning_count', 'error_count', 'statement_id') \
                AND Variable_name NOT LIKE 'gtid%' AND Variable_name NOT LIKE 'rand_seed%'";
    let rows = sqlx::raw_sql(show).fetch_all(pool).await?;
    rows.iter()
        .map(|row| Ok((row.try_get_unchecked(0)?, row.try_get_unchecked(1).unwrap_or_default())))
        .collect()
}

/// A pool with one connection behind a proxy.
struct Session {
    pool: MySqlPool,
    proxy: Proxy,
    locks: Locks,
    usual: Vec<(String, String)>,
}

impl Session {
    async fn open(url: &str) -> Result<Self> {
        create_tables(url).await?;
        let proxy = Proxy::start(url).await?;
        let pool =
            pool_with(&proxy.url(url), "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED").await?;
        let locks = with_long_limits("memory:").pool(pool.clone()).await?;
        let usual = settings(&pool).await?;
        Ok(Self { pool, proxy, locks, usual })
    }

    /// Calls `inner` in the transaction of `outer`, and ignores the result.
    async fn call(&self, outer: Outer, inner: Inner) {
        let order = Order { statement: Some("DO 0"), ..Order::new(&self.locks, "free", 0) };
        let body = async |tx: &mut Connection| inner.call(order, tx).await;
        match outer {
            Outer::LockedCall => drop(Box::pin(self.locks.mutex("/order").transaction(body)).await),
            Outer::WithoutLock => drop(Box::pin(self.locks.transaction(body)).await),
        }
    }

    async fn changed_settings(&self) -> Result<Vec<(String, String)>> {
        let current = settings(&self.pool).await?;
        Ok(current.into_iter().filter(|setting| !self.usual.contains(setting)).collect())
    }

    /// Drops the transaction at each of its requests in turn, and checks the settings afterwards.
    async fn drop_at_each_request(&self, outer: Outer, inner: Inner) -> Result<()> {
        for nth in 1.. {
            let reply = self.proxy.hold_reply(Request::Any, nth);
            let has_ended = tokio::select! {
                () = Box::pin(self.call(outer, inner)) => true,
                fired = reply.fired() => fired.map(|()| false)?,
            };
            self.proxy.heal()?;

            let changed = self.changed_settings().await?;
            ensure!(changed.is_empty(), "{inner:?}, dropped at request {nth}, has left {changed:?}");
            if has_ended {
                ensure!(nth > 5, "{inner:?} has ended after {nth} requests");
                break;
            }
        }
        Ok(())
    }

    /// Breaks the inner lock at the `nth` request. Returns `false` if the transaction has sent fewer requests.
    async fn break_at(&self, outer: Outer, inner: Inner, nth: u64) -> Result<bool> {
        let reply = self.proxy.hold_reply(Request::Any, nth);
        let mut call = Box::pin(self.call(outer, inner));
        let is_pending = tokio::select! {
            () = &mut call => false,
            fired = reply.fired() => fired.map(|()| true)?,
        };

        if is_pending {
            for holder in &self.locks.admin().show("/inner/free").await?.holders {
                self.locks.admin().break_lock(holder).await?;
            }
            // The call is polled first, so it sees that its lock has ended before it gets the reply.
            tokio::join!(biased; call, async { self.proxy.heal() }).1?;
        } else {
            self.proxy.heal()?;
        }

        let changed = self.changed_settings().await?;
        ensure!(changed.is_empty(), "{inner:?} in {outer:?} has left {changed:?} at request {nth}");
        Ok(is_pending)
    }
}

/// The call that begins the transaction around an inner call.
#[derive(Clone, Copy, Debug)]
enum Outer {
    LockedCall,
    WithoutLock,
}

#[tokio::test]
async fn a_call_that_is_dropped_at_any_request_leaves_no_setting() -> Result<()> {
    let (url, _owner) = empty::mariadb().await?;
    let session = Session::open(&url).await?;

    for inner in [Inner::Joined, Inner::UntilCommit, Inner::Unfenced, Inner::Reader] {
        session.drop_at_each_request(Outer::LockedCall, inner).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_call_that_loses_its_lock_at_any_request_leaves_no_setting() -> Result<()> {
    let (url, _owner) = empty::mariadb().await?;
    let session = Session::open(&url).await?;

    let forms = [
        (Outer::LockedCall, Inner::Joined),
        (Outer::LockedCall, Inner::UntilCommit),
        (Outer::LockedCall, Inner::Unfenced),
        (Outer::WithoutLock, Inner::Joined),
        (Outer::WithoutLock, Inner::UntilCommit),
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
