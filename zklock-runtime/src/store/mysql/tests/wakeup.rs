//! Tests the entry locks and the listeners without the driver, whose polls would hide a missing wakeup.

use std::time::Duration;

use sqlx::{AssertSqlSafe, Row as _, raw_sql};
use tokio::time::timeout;
use zklock_testkit::{MariaDb, wait_until};

use super::super::{Hex, MySql, deciding, entry_locks};
use super::batch::at;
use crate::{
    kind::Kind,
    store::queue::{
        server::{Batch, Check, LockConnection, Predecessor, Reconcile, Server, Wakeup},
        tests::batch::{LIMIT, Process, path, request},
    },
};

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn an_entry_has_its_named_lock_until_it_leaves_or_is_found_missing() {
    let url = MariaDb::shared().await.unwrap().create_database("wakeups").await.unwrap();
    let mut process = Process::connect(at(&url)).await;
    let mut names = Vec::new();
    for entry in 1..=3 {
        let ticket = process.join(entry, Kind::Fair).await;
        names.push(format!("'{}'", entry_locks::name(process.connection.ensemble, &path(), ticket)));
    }

    // Other transactions of the connection keep the locks.
    process.connection.inspect(&path()).await.unwrap();
    assert_eq!(process.holds(&names).await, [true, true, true]);

    process.send(&Batch { leaves: vec![1], ..Batch::default() }).await;
    assert_eq!(process.holds(&names).await, [false, true, true]);

    raw_sql("DELETE FROM zklock_line WHERE place = 2").execute(&mut process.connection.inner).await.unwrap();
    for _ in 0..2 {
        let page = Reconcile { from: 0, until: i64::MAX, expected: Vec::new() };
        process.send(&Batch { reconcile: Some(page), ..Batch::default() }).await;
    }
    assert_eq!(process.holds(&names).await, [false, false, true]);
}

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g08_a_batch_that_keeps_entry_locks_keeps_no_deciding_lock() {
    let url = MariaDb::shared().await.unwrap().create_database("wakeups").await.unwrap();
    let mut process = Process::connect(at(&url)).await;
    let ensemble = process.connection.ensemble;
    let ticket = process.join(1, Kind::Read).await;
    process.join(2, Kind::Read).await;

    let deciding = deciding(&Hex(&ensemble.to_bytes()), &Hex(path().as_str().as_bytes()));
    let names = [deciding.clone(), format!("'{}'", entry_locks::name(ensemble, &path(), ticket))];
    let checks = || [1, 2].map(|entry| Check { path: path(), kind: Kind::Read, entry }).into();

    // Each granted reader takes the lock once.
    process.send(&Batch { checks: checks(), ..Batch::default() }).await;
    assert_eq!(process.holds(&names).await, [false, true]);

    // If the server has taken the lock more often than that, the entry locks go with it.
    let again = AssertSqlSafe(format!("DO GET_LOCK({deciding}, 0)"));
    raw_sql(again).execute(&mut process.connection.inner).await.unwrap();
    process.send(&Batch { checks: checks(), ..Batch::default() }).await;
    assert_eq!(process.holds(&names).await, [false, false]);
}

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_listener_reports_the_removal_of_its_predecessor_and_does_not_wait_for_it_again() {
    // Other tests could use so many connections of a shared server that it spares none.
    let server = MariaDb::start().await.unwrap();
    let url = server.create_database("wakeups").await.unwrap();
    let mut holder = Process::connect(at(&url)).await;
    let mut waiter = Process::connect(at(&url)).await;
    let ticket = holder.join(1, Kind::Fair).await;
    let predecessors = [Predecessor { path: path(), ticket, waiter: 1, is_in_first_turn: true }];

    // Only a process that keeps waiting opens a listener, and only `wakeup` reads the listener's events.
    let mut entry = 0;
    let is_listening = async || {
        entry += 1;
        waiter.join(entry, Kind::Fair).await;
        let _ = timeout(Duration::from_millis(10), waiter.server.wakeup(&mut waiter.connection, None)).await;
        waiter.server.listen(&mut waiter.connection, &predecessors) == [path()]
    };
    wait_until(LIMIT, "a listener", is_listening).await.unwrap();

    holder.send(&Batch { leaves: vec![1], ..Batch::default() }).await;

    // The first wait may have reached its time limit on a slow machine, but a second one finds the lock free.
    for _ in 0..2 {
        let wakeup =
            timeout(LIMIT, waiter.server.wakeup(&mut waiter.connection, None)).await.unwrap().unwrap();
        assert!(matches!(wakeup, Wakeup::Entries(woken) if woken == [1]));
        if waiter.server.listen(&mut waiter.connection, &predecessors).is_empty() {
            return;
        }
    }
    panic!("the listener keeps waiting for an entry that has left");
}

impl Process<MySql> {
    /// Adds an entry, and returns its ticket.
    async fn join(&mut self, entry: i64, kind: Kind) -> i64 {
        let mut batch = request(entry);
        batch.joins[0].kind = kind;
        self.send(&batch).await.statuses[0].ticket
    }

    /// Returns whether the lock connection holds each named lock. The `names` are SQL expressions.
    async fn holds(&mut self, names: &[String]) -> Vec<bool> {
        let mut held = Vec::new();
        for name in names {
            let text = AssertSqlSafe(format!("SELECT IS_USED_LOCK({name}) <=> CONNECTION_ID()"));
            held.push(raw_sql(text).fetch_one(&mut self.connection.inner).await.unwrap().get(0));
        }
        held
    }
}
