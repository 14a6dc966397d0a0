//! Tests the batches, wakeups and confirmations of a connection to Redis, without a driver.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;
use zklock_testkit::{Direction, Proxy};

use super::super::{Connection, Redis, address};
use crate::{
    background::clock::Tick,
    store::{
        last_cause::LastCause,
        queue::{
            server::{Batch, LockConnection, Server, Wakeup},
            tests::batch::{self, LIMIT, Process, request},
        },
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

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_a_waiter_that_leaves_grants_nothing_to_the_others() {
    let url = database().await;
    let mut holder = join(&url).await;
    let mut waiter = join(&url).await;
    let mut last = join(&url).await;
    holder.send(&request(2)).await;

    // A single removal takes the fast path, and one with a heartbeat does not.
    last.send(&release(1)).await;
    holder.send(&Batch { heartbeat: Some(3), ..release(2) }).await;

    // Messages arrive in order, so the marker is the first one only if the removals have sent none.
    let channel = waiter.server.address.key(&waiter.session.simple().to_string());
    let server = zklock_testkit::Redis::shared().await.unwrap();
    server.command(&format!("PUBLISH {channel} marker")).unwrap();
    assert_eq!(timeout(LIMIT, waiter.connection.message()).await.unwrap().unwrap(), "marker");
}

/// A cluster passes messages between its nodes, so a grant in a message may come from a former primary.
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_a_message_grants_a_lock_on_a_single_server_but_not_on_a_cluster() {
    let url = database().await;
    let (server, _) = url.rsplit_once('/').unwrap();

    for (address, is_trusted) in
        [(server.to_owned(), true), (server.replace("redis", "redis+cluster"), false)]
    {
        let mut holder = join(&url).await;
        let mut waiter = join(&url).await;
        holder.send(&release(1)).await;

        // Only the form of the address decides, so the message may come from a single server.
        let store = at(&address);
        let wakeup = timeout(LIMIT, store.wakeup(&mut waiter.connection, None)).await.unwrap().unwrap();
        assert_eq!(matches!(wakeup, Wakeup::Granted(_)), is_trusted, "{address}: {wakeup:?}");
        waiter.send(&release(1)).await;
    }
}

/// A failover can happen while the answer is on its way.
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g01_a_sentinel_confirms_the_primary_as_of_the_question() {
    const DELAY: Duration = Duration::from_millis(100);

    let primary = zklock_testkit::Redis::start(&[]).await.unwrap();
    let settings = format!("sentinel monitor locks 127.0.0.1 {} 1", primary.port());
    let sentinel = zklock_testkit::Redis::start_sentinel("port", &settings).await.unwrap();
    let proxy = Proxy::start(sentinel.url()).await.unwrap();
    proxy.delay(DELAY, Direction::ToClient);

    let store = at(&format!("redis+sentinel://{}/locks", proxy.addr()));
    let connection = Connection::open(&store.address, store.lease).await.unwrap();

    let age = connection.confirmed_at().elapsed();
    assert!(age >= DELAY, "the confirmation counts as only {age:?} old");
}

/// Returns the URL of a new database, which grants locks without a waiting period.
async fn database() -> String {
    let server = zklock_testkit::Redis::shared().await.unwrap();
    let url = server.new_database();
    server.backdate(&url).unwrap();
    url
}

fn at(url: &str) -> Redis {
    let address = Arc::new(address::parse(url).unwrap());
    Redis { address, lease: LIMIT, connect_until: Tick::NEVER, last_cause: LastCause::default() }
}

/// Returns a new process, whose entry 1 is the last one in the queue.
async fn join(url: &str) -> Process<Redis> {
    let mut process = Process::connect(at(url)).await;
    process.send(&request(1)).await;
    process
}

fn release(entry: i64) -> Batch {
    Batch { leaves: vec![entry], ..Batch::default() }
}
