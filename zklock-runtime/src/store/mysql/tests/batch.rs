//! Sends single batches to MariaDB, without a driver.

use std::sync::{Arc, OnceLock};

use sqlx::{AssertSqlSafe, Connection as _, MySqlConnection, Row as _, raw_sql};
use tokio::time::timeout;
use zklock_testkit::MariaDb;

use super::super::{Hex, MySql, deciding, entry_locks, run_and_release, statements};
use crate::{
    kind::Kind,
    store::{
        queue::{
            server::{Batch, Check, GrantState, Reply},
            tests::batch::{self, LIMIT, Process, path, request},
        },
        sql::options::Options,
    },
};

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_a_batch_whose_heartbeat_does_not_fit_is_ignored() {
    batch::ignores_a_batch_whose_heartbeat_does_not_fit(at(&database().await)).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_a_batch_grants_a_released_path_only_once() {
    batch::grants_a_released_path_only_once(at(&database().await)).await;
}

/// Behind a proxy, a connection can outlast a restart or a failover, which sets `UUID_SHORT()` back.
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g02_an_open_connection_starts_a_new_run_if_the_server_has_changed() {
    let mut process = Process::connect(at(&database().await)).await;
    let mut last_run = granted_run(&process.send(&request(1)).await).unwrap();

    for change in ["started = started + 1", "server = 'another one'"] {
        process.connection.run(format!("UPDATE zklock_server SET {change}; ")).await.unwrap();
        assert_eq!(granted_run(&process.send(&check(1)).await), None, "after {change}");

        let run = granted_run(&process.send(&check(1)).await).unwrap();
        assert!(run > last_run, "run {run} follows run {last_run} after {change}");
        last_run = run;
    }
}

/// A transaction that has the `deciding` lock may have found the queue empty, and be about to take the path.
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_no_entry_is_granted_while_a_transaction_decides_about_its_path() {
    let url = database().await;
    let mut process = Process::connect(at(&url)).await;
    let name = deciding(&Hex(&process.connection.ensemble.to_bytes()), &Hex(path().as_str().as_bytes()));
    let mut transaction = take_named_lock(&url, &name).await;

    let reply = process.send(&request(1)).await;
    assert!(matches!(reply.statuses[0].turn, GrantState::Blocked), "{reply:?}");

    raw_sql(statements::RELEASE_ALL).execute(&mut transaction).await.unwrap();
    let reply = process.send(&check(1)).await;
    assert!(matches!(reply.statuses[0].turn, GrantState::Granted(_)), "{reply:?}");
}

/// A transaction that got the `deciding` lock before the COMMIT would not see the granted entry.
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_the_deciding_lock_is_released_only_after_the_commit() {
    let mut connection = MySqlConnection::connect(&database().await).await.unwrap();
    let text = format!("{}DO GET_LOCK({}, 0); ", statements::begin(), deciding(&"DATABASE()", &"'/orders'"));

    let release = "SELECT CONCAT(@@in_transaction, ' open, ', RELEASE_ALL_LOCKS(), ' released')";
    let rows = run_and_release(&mut connection, text, release).await.unwrap();
    assert_eq!(rows[0].get::<String, _>(0), "0 open, 1 released");
}

/// A restore can repeat a ticket, whose named lock another process then still has. A wait for that lock
/// would delay the heartbeats.
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g07_a_batch_does_not_wait_for_an_entry_lock_that_is_taken() {
    let url = database().await;
    let mut process = Process::connect(at(&url)).await;
    let ticket = process.send(&request(1)).await.statuses[0].ticket + 1;
    let name = entry_locks::name(process.connection.ensemble, &path(), ticket);
    let _other = take_named_lock(&url, &format!("'{name}'")).await;

    let reply = timeout(LIMIT / 2, process.send(&request(2))).await.expect("the batch waits for the lock");
    assert_eq!(reply.statuses[0].ticket, ticket);
}

fn check(entry: i64) -> Batch {
    Batch { checks: vec![Check { path: path(), kind: Kind::Fair, entry }], ..Batch::default() }
}

/// Returns the run of the token, if the first status in `reply` is a grant.
fn granted_run(reply: &Reply) -> Option<u32> {
    if let GrantState::Granted(token) = reply.statuses[0].turn { Some(token.run) } else { None }
}

async fn database() -> String {
    MariaDb::shared().await.unwrap().create_database("batches").await.unwrap()
}

pub(super) fn at(url: &str) -> MySql {
    MySql { options: Options::Own(Arc::new(url.parse().unwrap())), migrate: true, location: OnceLock::new() }
}

/// Returns a new connection that has a named lock. `name` is an SQL expression.
async fn take_named_lock(url: &str, name: &str) -> MySqlConnection {
    let mut connection = MySqlConnection::connect(url).await.unwrap();
    let text = AssertSqlSafe(format!("SELECT GET_LOCK({name}, 0)"));
    assert!(raw_sql(text).fetch_one(&mut connection).await.unwrap().get::<bool, _>(0));
    connection
}
