//! Tests that a call which is dropped, or which loses its lock, leaves its connection's session settings as they were.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use zklock::{
    Locks,
    sqlx::{self, MySql, MySqlPool, Row as _, mysql::MySqlPoolOptions},
};
use zklock_fixtures::{empty, with_long_limits};
use zklock_testkit::{Proxy, Request};

use super::{
    Connection,
    inner::{Inner, Order, create_tables},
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

/// Commits another holder of the inner lock after the snapshot of `tx`, which makes an inner call turn `profiling` on.
async fn outdate_snapshot(locks: &Locks, direct: &MySqlPool, tx: &mut Connection) -> Result<()> {
    sqlx::raw_sql("SELECT * FROM entries").execute(tx).await?;

    let locks = locks.clone();
    let mut other = direct.begin().await?;
    let holder = async move {
        locks.mutex("/inner/free").until_commit(&mut other).await?;
        anyhow::Ok(other.commit().await?)
    };
    tokio::spawn(holder).await?
}

#[tokio::test]
async fn a_call_that_is_dropped_at_any_request_leaves_no_setting() -> Result<()> {
    let (url, _owner) = empty::mariadb().await?;
    let direct = create_tables(&url).await?;
    let proxy = Proxy::start(&url).await?;
    let pool = MySqlPoolOptions::new().max_connections(1).connect(&proxy.url(&url)).await?;
    let locks = with_long_limits("memory:").pool(direct.clone()).await?;
    let usual = settings(&pool).await?;

    let mut id = 0;
    for inner in [Inner::Joined, Inner::UntilCommit, Inner::Mutex, Inner::Reader] {
        for nth in 1.. {
            id += 1;
            let reply = proxy.hold_reply(Request::Any, nth);
            let body = async |tx: &mut Connection| {
                outdate_snapshot(&locks, &direct, tx).await?;
                inner.call(Order { statement: Some("DO 0"), ..Order::new(&locks, "free", id) }, tx).await
            };
            let call = Box::pin(locks.mutex("/order").transaction_on::<MySql, _, _>(&pool, body));
            let has_ended = tokio::select! {
                _ = call => true,
                fired = reply.fired() => fired.map(|()| false)?,
            };
            proxy.heal()?;

            let changed: Vec<_> =
                settings(&pool).await?.into_iter().filter(|now| !usual.contains(now)).collect();
            if !changed.is_empty() {
                bail!("{inner:?}, dropped at request {nth}, has left {changed:?}");
            }
            if has_ended {
                assert!(nth > 5, "{inner:?} has ended after {nth} requests");
                break;
            }
        }
    }
    Ok(())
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
async fn a_call_that_loses_its_lock_at_any_request_leaves_no_setting() -> Result<()> {
    let (url, _owner) = empty::mariadb().await?;
    let direct = create_tables(&url).await?;
    let proxy = Proxy::start(&url).await?;
    let pool = MySqlPoolOptions::new().max_connections(1).connect(&proxy.url(&url)).await?;
    let locks = with_long_limits("memory:").pool(direct.clone()).await?;
    let usual = settings(&pool).await?;

    let forms = [
        (Outer::LockedCall, Inner::Joined),
        (Outer::LockedCall, Inner::UntilCommit),
        (Outer::LockedCall, Inner::Mutex),
        (Outer::LockedCall, Inner::Hidden),
        (Outer::Application, Inner::Joined),
        (Outer::Application, Inner::UntilCommit),
    ];
    let mut wrong = Vec::new();
    for (outer, inner) in forms {
        for nth in 1.. {
            let reply = proxy.hold_reply(Request::Any, nth);
            let body = async |tx: &mut Connection| {
                outdate_snapshot(&locks, &direct, tx).await?;
                inner.call(Order { statement: Some("DO 0"), ..Order::new(&locks, "free", 0) }, tx).await
            };
            let mut call = Box::pin(outer.run(&locks, &pool, body));
            let has_ended = tokio::select! {
                () = &mut call => true,
                fired = reply.fired() => fired.map(|()| false)?,
            };

            let start = Instant::now();
            if !has_ended {
                for holder in &locks.admin().show("/inner/free").await?.holders {
                    locks.admin().break_lock(holder).await?;
                }
            }
            // The call is polled first, so it sees that its lock has ended before it gets the reply.
            let rest_of_call = async {
                if !has_ended {
                    call.await;
                }
            };
            tokio::join!(biased; rest_of_call, async { proxy.heal() }).1?;
            let may_have_given_up = outer == Outer::Application && start.elapsed() >= WAIT_FOR_REPLY;

            let changed: Vec<_> =
                settings(&pool).await?.into_iter().filter(|now| !usual.contains(now)).collect();
            if !changed.is_empty() && !may_have_given_up {
                wrong.push(format!("{inner:?} in {outer:?}, request {nth}: {changed:?}"));
            }
            if !changed.is_empty() {
                pool.acquire().await?.close().await?;
            }
            if has_ended {
                assert!(nth > 5, "{inner:?} has ended after {nth} requests");
                break;
            }
        }
    }
    assert!(wrong.is_empty(), "these calls have left a setting:\n{}", wrong.join("\n"));
    Ok(())
}
