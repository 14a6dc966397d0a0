//! Tests on three servers that lag behind or are cut off from each other.

use std::time::Duration;

use zklock_testkit::{Direction, Ensemble, Op, ZooKeeper as Server};

use super::support::{Peer, SESSION, SOON, config, fair, release, unfair, until, within};
use crate::{background::clock::Tick, error::LostReason, store::zookeeper::config::Config};

/// Starts three servers that give up on each other only after twenty seconds of silence, so that a
/// stall of a busy machine causes no election.
async fn start_ensemble() -> Ensemble {
    Ensemble::start_with(3, &Server::builder().config_line("syncLimit=40")).await.unwrap()
}

fn url_of(ensemble: &Ensemble, members: &[usize]) -> String {
    let addresses: Vec<_> = members.iter().map(|&member| ensemble.proxy(member).addr().to_string()).collect();
    format!("zk://{}", addresses.join(","))
}

/// An isolated follower answers reads for seconds after the leader has let another client take the
/// lock.
#[tokio::test]
async fn a_holder_on_an_isolated_follower_stops_before_the_next_grant() {
    let ensemble = start_ensemble().await;
    let leader = ensemble.leader().await.unwrap();
    let follower = ensemble.followers().await.unwrap()[0];
    let peer = Peer::expiring(&url_of(&ensemble, &[follower]), "a").await;
    let other = Peer::connect(&url_of(&ensemble, &[leader]), "b").await;
    let holds = [peer.lock("/a").await, peer.lock_unfair("/p").await];
    let next = [other.start(fair("/a", 3 * SOON)), other.start(unfair("/p", 3 * SOON))];
    until("both are queued", async || ensemble.member(leader).children("/a").await.unwrap().len() == 2).await;
    let session = peer.session().unwrap();
    ensemble.isolate(follower);
    let isolated = Tick::now();
    for (hold, next) in holds.iter().zip(next) {
        let next = within(2 * SOON, next).await.unwrap().unwrap();
        assert!(next.is_held() && !hold.is_held(), "two holders");
        within(SOON, hold.ended()).await;
        release(next).await;
    }
    assert!(session.lease.valid_until() < isolated + SESSION);
    drop(session);
    ensemble.heal().unwrap();
    for hold in holds {
        assert!(!hold.is_held());
        release(hold).await;
    }
    let again = peer.lock_within(3 * SOON).await;
    release(again).await;
}

/// A leader that has lost its followers keeps answering requests that need no quorum. Meanwhile the
/// followers elect a new leader, which lets another client take the lock.
///
/// A holder's heartbeats soon queue behind a write that needs the quorum. Only an idle session keeps
/// getting replies, and so shows that replies alone do not extend a lease.
#[tokio::test]
async fn a_holder_on_an_isolated_leader_stops_before_the_next_grant() {
    // The leader takes twenty seconds to notice that it is isolated.
    let ensemble = start_ensemble().await;
    let leader = ensemble.leader().await.unwrap();
    let followers = ensemble.followers().await.unwrap();
    let connect = async |members: &[usize], identity| {
        let config = config(&url_of(&ensemble, members), identity);
        Peer::within(Config { session_timeout: SESSION, ..config }, 3 * SOON).await.unwrap()
    };
    let (peer, other) = (connect(&[leader], "a").await, connect(&followers, "b").await);
    let idle = connect(&[leader], "c").await;
    let holds = [peer.lock("/a").await, peer.lock_unfair("/p").await];
    let next = [other.start(fair("/a", 6 * SOON)), other.start(unfair("/p", 6 * SOON))];
    until("one is queued", async || ensemble.member(leader).children("/a").await.unwrap().len() == 2).await;

    let held = peer.session().unwrap();
    let unused = idle.session().unwrap();
    ensemble.isolate(leader);
    let isolated = Tick::now();
    // If the leader stalls, the client drops the connection, and cannot reconnect without a quorum.
    let has_answered = async || unused.last_confirmed() > isolated + SESSION / 2 || unused.is_over();
    until("the isolated leader has answered", has_answered).await;
    for session in [unused, held] {
        let lasts = session.lease.valid_until().since(isolated);
        assert!(lasts < SESSION, "a lease lasts for {lasts:?} without a quorum");
    }

    ensemble.desert(leader).unwrap();
    for (hold, next) in holds.iter().zip(next) {
        let next = within(6 * SOON, next).await.unwrap().unwrap();
        assert!(!hold.is_held(), "two holders");
        release(next).await;
    }
}

impl Peer {
    async fn lock_within(&self, wait: Duration) -> std::sync::Arc<crate::hold::Hold> {
        self.start(fair("/a", wait)).await.unwrap().unwrap()
    }
}

/// The reply to a create is lost, and the client reconnects to a server that may not have seen the
/// node yet.
///
/// ZooKeeper 3.8.0 passes even without our `sync`. The follower revalidates the session with the
/// leader, and receives the leader's earlier writes before that reply.
#[tokio::test]
async fn a_create_with_a_lost_reply_is_found_on_a_lagging_follower() {
    let ensemble = start_ensemble().await;
    let leader = ensemble.leader().await.unwrap();
    let followers = ensemble.followers().await.unwrap();
    let (near, far) = (followers[0], followers[1]);
    // The client drops a connection after two fifths of the session timeout. With a short timeout,
    // the added lag on a busy machine would prevent any reconnect.
    let session_timeout = 3 * SESSION;
    let config = config(&url_of(&ensemble, &[near, far]), "a");
    let peer = Peer::with(Config { session_timeout, ..config }).await.unwrap();
    // Force the client onto the near follower before the far one starts to lag.
    ensemble.proxy(far).refuse();
    ensemble.proxy(far).cut();
    release(peer.lock("/warm").await).await;
    for (path, is_fair) in [("/a", true), ("/p", false)] {
        ensemble.link(leader, far).delay(Duration::from_millis(700), Direction::ToServer);
        let lost = ensemble.proxy(near).swallow_reply(Op::Multi, 1);
        let asked = if is_fair { fair(path, 2 * SOON) } else { unfair(path, 2 * SOON) };
        let waiting = peer.start(asked);
        // Move the client from the near follower to the far one.
        ensemble.proxy(far).heal().unwrap();
        lost.fired().await.unwrap();
        ensemble.proxy(near).refuse();
        ensemble.proxy(near).cut();
        let hold = within(SOON, waiting).await.unwrap().unwrap();
        if is_fair {
            assert_eq!(ensemble.member(leader).children(path).await.unwrap().len(), 1);
        }
        ensemble.link(leader, far).heal().unwrap();
        assert!(hold.is_held());
        release(hold).await;
        until("nothing is left", async || {
            ensemble.member(leader).children(path).await.unwrap().is_empty()
                && (is_fair || ensemble.member(leader).node(path).await.unwrap().is_none())
        })
        .await;
        ensemble.proxy(near).heal().unwrap();
        ensemble.proxy(far).refuse();
        ensemble.proxy(far).cut();
        release(peer.lock("/warm").await).await;
    }
}

#[tokio::test]
async fn a_leader_election_never_causes_two_holders() {
    let ensemble = start_ensemble().await;
    let leader = ensemble.leader().await.unwrap();
    let (peer, other) =
        (Peer::expiring(&ensemble.url(), "a").await, Peer::connect(&ensemble.url(), "b").await);
    let hold = peer.lock("/a").await;
    let next = other.start(fair("/a", 3 * SOON));
    until("both are queued", async || ensemble.member(leader).children("/a").await.unwrap().len() == 2).await;
    ensemble.member(leader).kill().unwrap();
    // The election may or may not outlast the lease, so both outcomes are valid.
    let new = ensemble.leader().await.unwrap();
    assert_ne!(new, leader);
    if !hold.is_held() {
        assert_eq!(within(SOON, hold.ended()).await, LostReason::Unconfirmed);
    }
    assert!(!next.is_finished() || !hold.is_held(), "two holders");
    release(hold).await;
    let next = within(2 * SOON, next).await.unwrap().unwrap();
    assert!(next.is_held());
    release(next).await;
    release(peer.lock_within(2 * SOON).await).await;
}
