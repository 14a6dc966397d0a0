//! Tests of the errors for servers that are unreachable, busy or not one ensemble, and of how soon
//! they are reported.

use std::time::{Duration, Instant};

use zklock_testkit::{Direction, Ensemble, Proxy, ZooKeeper as Server};

use super::support::{Peer, SESSION, SOON, chroot, config, fair, release, until, within};
use crate::{error::Error, path::LockPath, store::zookeeper::config::Config};

/// Returns the reason of the `Config` error for `url`. If a server is slow to reply, the error
/// comes from an acquire instead of the connect.
async fn refusal(url: &str) -> String {
    match Peer::with(config(url, "a")).await {
        Err(Error::Config { reason, .. }) => reason,
        Err(error) => panic!("{url}: {error:?}"),
        Ok(peer) => {
            let mut refused = None;
            until("a refusal", async || {
                if let Err(Error::Config { reason, .. }) =
                    peer.acquire(fair("/refused", Duration::ZERO)).await
                {
                    refused = Some(reason);
                }
                refused.is_some()
            })
            .await;
            refused.unwrap()
        }
    }
}

#[tokio::test]
async fn g01_two_standalone_servers_in_one_address_are_refused() {
    let (one, other) = (Server::start().await.unwrap(), Server::start().await.unwrap());
    let url = format!("zk://{},{}/shop", one.connect_string(), other.connect_string());
    // Repeat, because the result must not depend on which server replies first or already has an
    // id.
    for _ in 0..3 {
        let reason = refusal(&url).await;
        assert!(reason.contains("one ensemble only"), "{reason}");
    }
    // A single server is one ensemble, even if it is listed twice.
    let twice = format!("zk://{0},{0}/shop", one.connect_string());
    let peer = Peer::connect(&twice, "a").await;
    release(peer.lock("/a").await).await;
}

/// One server is unreachable during the connect, and returns while a lock is held.
#[tokio::test]
async fn g01_a_returning_server_of_another_ensemble_ends_the_session() {
    let (one, other) = (Server::start().await.unwrap(), Server::start().await.unwrap());
    let proxy = Proxy::start(other.connect_string()).await.unwrap();
    proxy.refuse();
    let peer = Peer::expiring(&format!("zk://{},{}", one.connect_string(), proxy.addr()), "a").await;
    let hold = peer.lock("/a").await;
    proxy.heal().unwrap();
    within(3 * SOON, hold.ended()).await;
    let Err(Error::Config { reason, .. }) = peer.acquire(fair("/a", SOON)).await else {
        panic!("two holders")
    };
    assert!(reason.contains(&proxy.addr().to_string()), "{reason}");
    // Locks work again once the foreign server is gone.
    proxy.refuse();
    proxy.cut();
    until("a session", async || peer.session().is_some()).await;
    release(peer.lock("/a").await).await;
}

/// After the wipe, all servers share a new id and are still one ensemble.
#[tokio::test]
async fn servers_that_were_wiped_together_are_used_again() {
    let server = Server::start().await.unwrap();
    let proxies = [
        Proxy::start(server.connect_string()).await.unwrap(),
        Proxy::start(server.connect_string()).await.unwrap(),
    ];
    let peer = Peer::expiring(&format!("zk://{},{}", proxies[0].addr(), proxies[1].addr()), "a").await;
    let hold = peer.lock("/a").await;
    let before = hold.token().ensemble();
    server.wipe().await.unwrap();
    within(3 * SOON, hold.ended()).await;
    let hold = within(3 * SOON, peer.start(fair("/a", 3 * SOON))).await.unwrap().unwrap();
    assert_ne!(hold.token().ensemble(), before);
    release(hold).await;
}

#[tokio::test]
async fn a_silent_server_in_the_address_does_not_prevent_connecting() {
    let (server, chroot) = chroot("silent").await;
    let silent = Proxy::start(server.connect_string()).await.unwrap();
    silent.black_hole(Direction::Both);
    let url = format!("zk://{},{}{}", server.connect_string(), silent.addr(), chroot.path());
    let peer = Peer::expiring(&url, "a").await;
    release(peer.lock("/a").await).await;
}

#[tokio::test]
async fn g13_outage_wait_ends_calls_during_an_outage() {
    let (server, chroot) = chroot("outage-wait").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let limit = Duration::from_millis(200);
    let (url, long) = (chroot.via(proxy.addr()).url(), 30 * SOON);
    let quick =
        Peer::with(Config { session_timeout: SESSION, outage_wait: Some(limit), ..config(&url, "quick") })
            .await
            .unwrap();
    let patient = Peer::expiring(&url, "patient").await;
    let hold = quick.lock("/a").await;
    let queued = quick.start(fair("/a", long));
    let waits = patient.start(fair("/b", long));
    release(within(SOON, waits).await.unwrap().unwrap()).await;
    proxy.refuse();
    proxy.cut();
    // While the session may still be alive, calls keep waiting for it.
    let asked = quick.start(fair("/b", long));
    within(SOON, hold.ended()).await;
    let waits = patient.start(fair("/b", long));
    for call in [asked, queued] {
        let answer = within(3 * SOON, call).await.unwrap();
        assert!(matches!(answer, Err(Error::Unavailable { .. })), "{answer:?}");
    }
    assert!(quick.session().is_none(), "the calls failed while the session could still be alive");
    let asked = Instant::now();
    let answer = within(SOON, quick.acquire(fair("/b", long))).await;
    assert!(matches!(answer, Err(Error::Unavailable { .. })), "{answer:?}");
    assert!(asked.elapsed() >= limit);
    assert!(!waits.is_finished(), "a call without `outage_wait` must keep waiting");
    proxy.heal().unwrap();
    release(within(3 * SOON, waits).await.unwrap().unwrap()).await;
    until("a session", async || quick.session().is_some()).await;
    release(quick.lock("/b").await).await;
}

/// Simulates thousands of calls on one path: heartbeats are answered, but this call's request is
/// not.
#[tokio::test]
async fn g13_a_slow_request_on_a_live_session_returns_busy() {
    let (_, chroot) = chroot("busy").await;
    let peer = Peer::connect(&chroot.url(), "a").await;
    let hold = peer.lock("/a").await;
    let wait = Duration::from_millis(1500);
    // The call is never started, so it gets no reply.
    let (call, _answer) = peer.call(fair("/a", wait));
    let session = peer.session().unwrap();
    until("heartbeats", async || call.started.elapsed() > wait && session.last_confirmed() > call.started)
        .await;
    let error = call.timed_out();
    assert!(matches!(error, Error::Busy { .. }), "{error:?}");

    // The lookup of the holder gives up after a short time, so a slow machine may need several.
    until("the holder's name", async || {
        let (call, error) = (call.clone(), error.clone());
        match within(SOON, session.tasks.run(async move { call.with_holder(error).await })).await {
            Some(Error::Busy { holder, .. }) => holder.is_some_and(|holder| holder.starts_with('a')),
            other => panic!("{other:?}"),
        }
    })
    .await;
    release(hold).await;
}

#[tokio::test]
async fn local_sessions_are_refused_and_the_setting_is_named() {
    let settings = Server::builder().config_line("localSessionsEnabled=true");
    let ensemble = Ensemble::start_with(3, &settings).await.unwrap();
    let reason = refusal(&ensemble.url()).await;
    assert!(reason.contains("localSessionsUpgradingEnabled=true"), "{reason}");
}

#[tokio::test]
async fn inspect_reports_how_long_it_waited_during_an_outage() {
    let (server, chroot) = chroot("inspect-outage").await;
    let proxy = Proxy::start(server.connect_string()).await.unwrap();
    let peer = Peer::expiring(&chroot.via(proxy.addr()).url(), "a").await;
    proxy.refuse();
    proxy.cut();
    let error = peer.inspect(&LockPath::new("/a").unwrap()).await.unwrap_err();
    assert!(matches!(&error, Error::Unavailable { waited, .. } if *waited >= SESSION), "{error}");
    assert!(error.to_string().contains(" within "), "{error}");
}
