//! Tests of the moment at which a lock changes hands, when the holder is cut off or the waiter's
//! time is running out.

use std::{
    thread,
    time::{Duration, Instant},
};

use tokio::task::{JoinSet, LocalSet};
use zklock::{Error, LostReason};
use zklock_fixtures::{
    Outcome, Random, SOON,
    lock_server::{Server, on_each_server},
    patient, queued, size, soon,
};
use zklock_testkit::{Direction, Proxy};

/// Runs several pairs of processes. In each pair the holder is cut off from the server, in one or
/// both directions, while the other process waits. The holder's `is_held` must turn false before
/// the waiter is granted the lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g01_a_disconnected_holder_stops_before_the_next_grant() -> Outcome {
    let mut random = Random::new();
    let (mut pairs, here) = (JoinSet::new(), LocalSet::new());
    for &server in Server::of_this_test() {
        for direction in [Direction::Both, Direction::ToServer, Direction::ToClient] {
            for fair in [true, false] {
                let cut_after = Duration::from_millis(random.below(500));
                pairs.spawn_local_on(pair(server, direction, fair, cut_after), &here);
            }
        }
    }
    here.run_until(async {
        // This deadline also covers the set-up of all pairs.
        while let Some(pair) = tokio::time::timeout(4 * SOON, pairs.join_next()).await? {
            pair??;
        }
        Outcome::Ok(())
    })
    .await
}

async fn pair(server: Server, direction: Direction, fair: bool, cut_after: Duration) -> Outcome {
    const SESSION: Duration = Duration::from_secs(6);
    let case = format!("{server:?}, {direction:?}, fair: {fair}, cut after {cut_after:?}");
    let url = server.create_store().await?;
    let proxies = [Proxy::start(&url).await?, Proxy::start(&url).await?];
    let first = patient(&proxies[0].url(&url)).session_timeout(SESSION).connect().await?;
    let second = patient(&proxies[1].url(&url)).connect().await?;
    let guard = first.mutex("/edge").fair(fair).acquire().await?;
    let waiting = {
        let lock = second.mutex("/edge").fair(fair);
        tokio::spawn(async move { lock.acquire().await.map(|guard| (Instant::now(), guard)) })
    };
    // A waiter for an unfair lock has no queue entry on some stores.
    if fair {
        queued(&second, "/edge", 2).await?;
    }
    // Cut the connection at a random point between two heartbeats.
    tokio::time::sleep(cut_after).await;
    let mut last_held = Instant::now();
    proxies[0].black_hole(direction);
    let cut = Instant::now();
    let watched = thread::spawn(move || {
        loop {
            // Read the clock first, so that a stall of this thread cannot lengthen the hold.
            let asked = Instant::now();
            if !guard.is_held() {
                return (last_held, guard);
            }
            last_held = asked;
            thread::sleep(Duration::from_millis(2));
        }
    });
    let (watched, granted) = tokio::join!(
        tokio::task::spawn_blocking(move || watched.join()),
        soon("the lock of the disconnected holder", waiting)
    );
    let (last_held, lost) = watched?.map_err(|_| "the watch panicked")?;
    let (granted_at, granted) = granted??;
    assert!(last_held < granted_at, "{case}: held until {:?} after the grant", last_held - granted_at);
    assert!(granted.is_held() && !lost.is_held(), "{case}");
    assert_eq!(soon("the reason", lost.lost()).await, LostReason::Unconfirmed, "{case}");
    assert!(granted.fencing_token() > lost.fencing_token(), "{case}");
    // The hold must end within one session timeout of the last acknowledged heartbeat.
    assert!(last_held - cut < SESSION, "{case}: held for {:?}", last_held - cut);
    proxies[0].heal()?;
    soon("the late release", lost.release()).await.expect_err("it was lost");
    assert!(granted.is_held(), "{case}: the old holder released the new holder's lock");
    granted.release().await?;
    queued(&second, "/edge", 0).await
}

/// Makes `wait` expire at about the moment of the grant. The call must either get the lock or
/// report `Busy` and leave no entry behind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g03_a_race_of_the_wait_limit_and_the_grant_has_one_outcome() -> Outcome {
    on_each_server(wait_against_grant).await
}

async fn wait_against_grant(server: Server) -> Outcome {
    let url = server.create_store().await?;
    let [holder, waiter] = [patient(&url).connect().await?, patient(&url).connect().await?];
    let (mut granted, mut busy) = (0_usize, 0_usize);
    // The loop adjusts both times until the grant coincides with the end of the wait. They cannot
    // be fixed, because on a store without notifications the grant comes only with the waiter's
    // next poll.
    let (mut wait, mut release_after) = (Duration::from_millis(20), Duration::from_millis(18));
    let start = Instant::now();
    while granted + busy < size(50, 150) || granted.min(busy) < 10 {
        assert!(start.elapsed() < 10 * SOON, "{granted} granted, {busy} busy");
        let guard = soon("the lock", holder.mutex("/a").acquire()).await?;
        let waiting = tokio::spawn(waiter.mutex("/a").wait(wait).acquire());
        tokio::time::sleep(release_after).await;
        guard.release().await?;
        match soon("an answer", waiting).await? {
            Ok(guard) => {
                granted += 1;
                (wait, release_after) = (wait * 19 / 20, release_after * 21 / 20);
                assert!(guard.is_held());
                guard.release().await?;
            }
            Err(Error::Busy { .. }) => {
                busy += 1;
                (wait, release_after) = (wait * 21 / 20, release_after * 19 / 20);
            }
            // The store was silent for a second, so there was no race.
            Err(Error::Unavailable { waited, .. }) if waited >= Duration::from_secs(1) => {}
            Err(error) => return Err(error.into()),
        }
    }
    queued(&holder, "/a", 0).await
}

zklock_fixtures::also_with_locks_in_database! {
    g01_a_disconnected_holder_stops_before_the_next_grant
    g03_a_race_of_the_wait_limit_and_the_grant_has_one_outcome
}
