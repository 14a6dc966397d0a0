//! Tests that a session moves to a working server before its lease ends. Proxies to one server stand
//! for the members of an ensemble.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    io::{self, AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
};
use zklock_testkit::{Chroot, Direction, Op, Proxy, ZooKeeper as Server};

use super::support::{PATIENT, Peer, SOON, chroot, config, fair, release, until, within};
use crate::{
    hold::Hold,
    store::zookeeper::{config::Config, session::resolver::Resolver},
};

#[tokio::test]
async fn locks_survive_silent_servers() {
    let (server, chroot) = chroot("silent-servers").await;
    let proxies = proxies::<3>(server).await;
    proxies[1..].iter().for_each(Proxy::refuse);
    let holders = holders(&chroot, &proxies.each_ref().map(Proxy::addr)).await;
    for proxy in &proxies {
        proxy.heal().unwrap();
    }
    proxies[0].black_hole(Direction::Both);
    proxies[1].black_hole(Direction::Both);
    assert_all_keep_their_locks(holders).await;
}

/// Waiting for the silent server would take 24 seconds each time.
#[tokio::test]
async fn a_silent_server_does_not_delay_the_start() {
    let (server, chroot) = chroot("silent-start").await;
    let proxies = proxies::<3>(server).await;
    proxies[0].black_hole(Direction::Both);
    let url = url(&chroot, &proxies.each_ref().map(Proxy::addr));
    for _ in 0..4 {
        let config = Config { session_timeout: PATIENT, ..config(&url, "a") };
        within(PATIENT / 3, Peer::within(config, 2 * PATIENT)).await.unwrap();
    }
}

/// With pauses that keep doubling, the tenth attempt would come after the lease has ended.
#[tokio::test]
async fn the_pauses_between_attempts_are_bounded() {
    let (server, chroot) = chroot("bounded-pauses").await;
    let [proxy] = proxies(server).await;
    let peer = Peer::patient(&url(&chroot, &[proxy.addr()]), "a").await;
    let hold = peer.lock("/a").await;
    let restarting = TcpListener::bind("127.0.0.1:0").await.unwrap();
    proxy.redirect(&restarting.local_addr().unwrap().to_string());
    proxy.cut();
    for _ in 0..15 {
        drop(within(SOON, restarting.accept()).await.unwrap());
    }
    proxy.redirect(server.connect_string());
    drop(restarting);
    assert_all_keep_their_locks(vec![(peer, hold)]).await;
}

#[tokio::test]
async fn a_reconnect_resolves_the_name_again() {
    static ADDRESSES: Mutex<Vec<SocketAddr>> = Mutex::new(Vec::new());

    let (server, chroot) = chroot("new-address").await;
    let [old, new] = proxies(server).await;
    *ADDRESSES.lock().unwrap() = vec![old.addr()];
    let url = chroot.via(format!("localhost:{}", old.addr().port())).url();
    let mut config = Config { session_timeout: PATIENT, ..config(&url, "a") };
    config.known.resolver = Resolver::new(|_| ADDRESSES.lock().unwrap().clone());
    let peer = Peer::with(config).await.unwrap();
    let hold = peer.lock("/a").await;
    old.black_hole(Direction::Both);
    old.cut();
    until("an attempt at the old address", async || old.connections() > 0).await;
    ADDRESSES.lock().unwrap().push(new.addr());
    assert_all_keep_their_locks(vec![(peer, hold)]).await;
}

#[tokio::test]
async fn a_server_that_rejects_the_login_is_skipped() {
    let (server, chroot) = chroot("rejecting").await;
    let ([proxy], (rejecting, code)) = (proxies(server).await, failing_relay(server).await);
    code.send_replace(AUTH_FAILED);
    let holders = holders(&chroot, &[proxy.addr(), rejecting]).await;
    proxy.cut();
    assert_all_keep_their_locks(holders).await;
}

#[tokio::test]
async fn a_session_leaves_a_server_that_throttles() {
    let (server, chroot) = chroot("throttling").await;
    let ([proxy], (throttling, code)) = (proxies(server).await, failing_relay(server).await);
    proxy.refuse();
    let holders = holders(&chroot, &[proxy.addr(), throttling]).await;
    proxy.heal().unwrap();
    code.send_replace(THROTTLED);
    assert_all_keep_their_locks(holders).await;
    // A new process must not take throttling for a permanent refusal.
    let config = config(&url(&chroot, &[throttling]), "b");
    let error = Peer::within(config, Duration::from_secs(1)).await.err().unwrap();
    assert!(error.is_retryable(), "{error}");
}

/// The server could be a deposed leader, whose reads are stale.
#[tokio::test]
async fn g01_a_new_connection_is_not_used_before_it_has_committed_a_write() {
    let (server, chroot) = chroot("unproven").await;
    let [proxy] = proxies(server).await;
    let peer = Peer::patient(&url(&chroot, &[proxy.addr()]), "a").await;
    let (write, creates) = (proxy.hold_reply(Op::Check, 1), proxy.count(Op::Multi));
    proxy.cut();
    write.fired().await.unwrap();
    peer.acquire(fair("/a", Duration::ZERO)).await.unwrap_err();
    assert_eq!(creates.seen(), 0);
    write.release();
    release(peer.lock("/a").await).await;
}

#[tokio::test]
async fn a_slow_server_keeps_its_connection() {
    let (server, chroot) = chroot("slow-server").await;
    let [proxy] = proxies(server).await;
    let peer = Peer::patient(&url(&chroot, &[proxy.addr()]), "a").await;
    let connects = proxy.count(Op::Connect);
    proxy.delay(Duration::from_secs(2), Direction::ToClient);
    release(peer.lock("/a").await).await;
    assert_eq!(connects.seen(), 0);
}

async fn proxies<const N: usize>(server: &Server) -> [Proxy; N] {
    let mut proxies = Vec::new();
    for _ in 0..N {
        proxies.push(Proxy::start(server.connect_string()).await.unwrap());
    }
    proxies.try_into().unwrap()
}

fn url(chroot: &Chroot, servers: &[SocketAddr]) -> String {
    chroot.via(servers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")).url()
}

/// Connects several holders, because each one tries the servers in a random order.
async fn holders(chroot: &Chroot, servers: &[SocketAddr]) -> Vec<(Peer, Arc<Hold>)> {
    let mut holders = Vec::new();
    for number in 0..6 {
        let config = Config { session_timeout: PATIENT / 3, ..config(&url(chroot, servers), "a") };
        let peer = Peer::with(config).await.unwrap();
        let hold = peer.lock(&format!("/{number}")).await;
        holders.push((peer, hold));
    }
    holders
}

async fn assert_all_keep_their_locks(holders: Vec<(Peer, Arc<Hold>)>) {
    let since = crate::background::clock::Tick::now();
    for (peer, hold) in holders {
        let is_confirmed = || peer.session().is_some_and(|session| session.last_confirmed() > since);
        until("an answered heartbeat", async || is_confirmed() || !hold.is_held()).await;
        assert!(hold.is_held());
        release(hold).await;
    }
}

const AUTH_FAILED: i32 = -115;
const THROTTLED: i32 = -127;

/// Starts a relay that puts an error code into every reply, unless the code in the channel is zero.
async fn failing_relay(server: &'static Server) -> (SocketAddr, watch::Sender<i32>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, (sender, code)) = (listener.local_addr().unwrap(), watch::channel(0));
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, server, code.clone()));
        }
    });
    (address, sender)
}

async fn relay(client: TcpStream, server: &Server, code: watch::Receiver<i32>) -> io::Result<()> {
    let (mut requests, mut to_client) = client.into_split();
    let (mut replies, mut to_server) = TcpStream::connect(server.connect_string()).await?.into_split();
    tokio::spawn(async move { io::copy(&mut requests, &mut to_server).await });
    let mut is_connected = false;
    loop {
        let (length, mut reply) = (replies.read_u32().await?, Vec::new());
        (&mut replies).take(length.into()).read_to_end(&mut reply).await?;
        // Each reply after the first starts with a request id, a transaction id and an error code.
        if is_connected && *code.borrow() != 0 {
            reply[12..16].copy_from_slice(&code.borrow().to_be_bytes());
        }
        is_connected = true;
        to_client.write_all(&[&length.to_be_bytes()[..], &reply].concat()).await?;
    }
}
