//! Tests that an ensemble elects a leader and recovers from lost members and links.

use std::io::ErrorKind;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use zklock_testkit::{Direction, Ensemble, Error, Mode, ZooKeeper, wait_until};

const ENOUGH: Duration = Duration::from_mins(1);
const A_WHILE: Duration = Duration::from_millis(300);

#[tokio::test]
async fn the_majority_elects_a_new_leader_after_a_kill() -> Result<(), Error> {
    let ensemble = Ensemble::start(3).await?;
    let leader = ensemble.leader().await?;
    assert_eq!(ensemble.followers().await?.len(), 2);
    assert_quorum_ports_stay_claimed(ensemble.member(leader)).await?;
    assert_clients_are_cut_off_per_member(&ensemble).await?;
    let chroot = ensemble.chroot("mine").await?;

    ensemble.member(leader).kill()?;
    let next = ensemble.leader().await?;
    assert_ne!(next, leader);
    ensemble.member(next).create_node(&format!("{}/after", chroot.path()), b"").await?;

    // The old leader restarts as a follower and catches up.
    ensemble.member(leader).restart().await?;
    wait_until(ENOUGH, "the old leader to catch up", async || {
        ensemble.member(leader).children(chroot.path()).await.is_ok_and(|names| names == ["after"])
    })
    .await?;
    assert_eq!(ensemble.member(leader).mode().await?, Mode::Follower);
    Ok(())
}

/// This test shows why a successful read from a follower does not prove that a lock is still held.
#[tokio::test]
async fn a_follower_lags_on_a_slow_link_and_answers_reads_on_a_dead_one() -> Result<(), Error> {
    let ensemble = start_with_patient_members().await?;
    let (leader, followers) = (ensemble.leader().await?, ensemble.followers().await?);
    let (lagging, other) = (ensemble.member(followers[0]), ensemble.member(followers[1]));
    wait_until(ENOUGH, "the follower to be up to date", async || node_count(lagging).await == Some(5))
        .await?;

    let link = ensemble.link(leader, followers[0]);
    link.delay(A_WHILE * 2, Direction::ToServer);
    let start = Instant::now();
    ensemble.member(leader).create_node("/late", b"").await?;
    wait_until(ENOUGH, "the node to arrive", async || node_count(lagging).await == Some(6)).await?;
    assert!(start.elapsed() >= A_WHILE * 2);
    assert_eq!(lagging.mode().await?, Mode::Follower, "a slow link must not end the membership");
    link.heal()?;

    link.black_hole(Direction::Both);
    ensemble.member(leader).create_node("/not-seen", b"").await?;
    assert!(other.node("/not-seen").await?.is_some());
    // The follower reports on its own stale tree. Opening a session would fail, because that is a
    // write.
    assert_eq!(node_count(lagging).await, Some(6));

    wait_until(ENOUGH, "it to give up", async || lagging.mode().await.is_err()).await?;
    ensemble.heal()?;
    wait_until(ENOUGH, "it to catch up", async || node_count(lagging).await == Some(7)).await
}

/// Election traffic must never bypass the proxies, not even on older connections. Otherwise the
/// other members would keep electing the isolated member, which has the highest id, and then fail
/// to follow it.
#[tokio::test]
async fn an_isolated_leader_takes_no_part_in_the_election_and_comes_back() -> Result<(), Error> {
    const FAVOURITE: usize = 2;

    let ensemble = start_with_patient_members().await?;
    // The highest id only breaks a tie. On a busy machine, that member can miss an epoch and lose the election.
    let start = Instant::now();
    loop {
        ensemble.wait_until_serving().await?;
        let leader = ensemble.leader().await?;
        if leader == FAVOURITE {
            break;
        }
        assert!(start.elapsed() < 3 * ENOUGH, "the member with the highest id was never elected");
        ensemble.member(leader).kill()?;
        ensemble.leader().await?;
        ensemble.member(leader).restart().await?;
    }

    let favourite = ensemble.member(FAVOURITE);
    ensemble.isolate(FAVOURITE);
    // A status query that times out only shows that the machine is slow.
    wait_until(ENOUGH, "the old leader to give up", async || {
        matches!(favourite.mode().await, Err(Error::Answer { .. }))
    })
    .await?;
    assert_ne!(ensemble.leader().await?, FAVOURITE);

    // A member serves only as part of a quorum. If another election is needed, the favourite may win it.
    ensemble.heal()?;
    ensemble.wait_until_serving().await
}

/// Starts three members that tolerate eight seconds of silence, which outlasts a stall of a busy machine.
async fn start_with_patient_members() -> Result<Ensemble, Error> {
    let settings = ZooKeeper::builder().config_line("initLimit=16").config_line("syncLimit=16");
    Ensemble::start_with(3, &settings).await
}

/// The testkit claims a TCP port by binding the UDP port that has the same number.
async fn assert_quorum_ports_stay_claimed(member: &ZooKeeper) -> Result<(), Error> {
    let mut config = String::new();
    wait_until(ENOUGH, "the member's settings", async || {
        config = member.word("conf").await.unwrap_or_default();
        config.contains("quorumPort=")
    })
    .await?;

    for name in ["quorumPort=", "electionPort="] {
        let port = config.lines().find_map(|line| line.strip_prefix(name)).expect("a member lists its ports");
        let error = UdpSocket::bind(format!("127.0.0.1:{port}")).expect_err("the port is claimed");
        assert_eq!(error.kind(), ErrorKind::AddrInUse);
    }
    Ok(())
}

async fn assert_clients_are_cut_off_per_member(ensemble: &Ensemble) -> Result<(), Error> {
    assert!(ensemble.url().starts_with("zk://127.0.0.1:"));
    assert_eq!(ensemble.connect_string().split(',').count(), 3);
    ensemble.proxy(0).refuse();
    assert!(tokio::net::TcpStream::connect(ensemble.proxy(0).addr()).await.is_err());
    tokio::net::TcpStream::connect(ensemble.proxy(1).addr()).await.expect("the others accept");
    ensemble.heal()?;
    tokio::net::TcpStream::connect(ensemble.proxy(0).addr()).await.expect("it accepts again");
    Ok(())
}

/// Returns the number of nodes on a member. Reading this metric needs no session.
async fn node_count(member: &ZooKeeper) -> Option<u64> {
    member.metric("zk_znode_count").await.ok()
}

/// A rolling restart replaces every server process but keeps the data. A wipe loses the data.
#[tokio::test]
async fn a_rolling_restart_keeps_the_data_and_a_wipe_loses_it() -> Result<(), Error> {
    let ensemble = Ensemble::start(3).await?;
    let before: Vec<_> = (0..3).map(|member| ensemble.member(member).process_id()).collect();
    ensemble.member(0).create_node("/kept", b"").await?;
    ensemble.restart_rolling([2, 0, 1]).await?;
    for (member, before) in before.into_iter().enumerate() {
        assert_ne!(ensemble.member(member).process_id(), before);
        wait_until(ENOUGH, "the member to catch up", async || {
            ensemble.member(member).node("/kept").await.is_ok_and(|node| node.is_some())
        })
        .await?;
    }
    ensemble.wipe().await?;
    assert_eq!(ensemble.followers().await?.len(), 2);
    for member in 0..3 {
        assert_eq!(ensemble.member(member).node("/kept").await?, None);
    }
    Ok(())
}
