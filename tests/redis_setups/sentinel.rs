//! Redis behind Sentinel.

use std::time::Duration;

use zklock::Error;
use zklock_testkit::{Direction, Proxy, RedisSentinel, wait_until};

use crate::{
    FAILOVER, at, expect_error,
    load::Load,
    lock_once,
    support::{Outcome, soon},
};

/// Waits until the first sentinel names the replica, and asks for a failover as often as needed.
async fn fail_over(servers: &RedisSentinel) -> Outcome {
    let (sentinel, port) = (&servers.sentinels[0], servers.replica.port().to_string());
    let is_done = async || {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let named = sentinel.command("SENTINEL GET-MASTER-ADDR-BY-NAME locks");
        let is_done = named.is_ok_and(|named| named.ends_with(&port));
        if !is_done {
            // The sentinel rejects this command while a failover is in progress.
            drop(sentinel.command("SENTINEL FAILOVER locks"));
        }
        is_done
    };
    Ok(wait_until(FAILOVER, "the failover", is_done).await?)
}

#[tokio::test]
async fn g01_the_primary_is_killed_under_load() -> Outcome {
    let servers = RedisSentinel::start().await?;
    let url = servers.new_store()?;
    let mut load = Load::start(&url).await?;
    load.survive(&at(&url).await?, async |_| {
        servers.primary.kill()?;
        Ok(servers.detect_failures()?)
    })
    .await?;
    load.finish().await
}

/// The old primary keeps accepting writes, and the holder still hears from one sentinel.
#[tokio::test]
async fn g01_a_manual_failover_ends_the_holds_on_a_primary_that_never_learns_of_it() -> Outcome {
    let servers = RedisSentinel::start().await?;
    servers.primary.command("ACL SETUSER default -slaveof -replicaof")?;
    let url = servers.new_store()?;
    let (mut far_url, mut proxies) = (url.clone(), Vec::new());
    for sentinel in &servers.sentinels[1..] {
        let proxy = Proxy::start(sentinel.url()).await?;
        far_url = far_url.replace(&format!("127.0.0.1:{}", sentinel.port()), &proxy.addr().to_string());
        proxies.push(proxy);
    }
    let (mut load, far) = (Load::start(&url).await?, at(&far_url).await?);
    load.survive(&far, async |_| {
        servers.replica.wait_for("INFO keyspace", "db1:").await?;
        for proxy in &proxies {
            proxy.black_hole(Direction::Both);
        }
        fail_over(&servers).await
    })
    .await?;
    for proxy in &proxies {
        proxy.heal()?;
    }
    far.mutex("/job").acquire().await?.release().await?;
    assert!(servers.primary.command("ROLE")?.starts_with("master"));
    // All processes have left the old primary, so only the channel of the sentinels has subscribers.
    servers.primary.wait_for("INFO stats", "pubsub_channels:1\r").await?;
    load.finish().await
}

#[tokio::test]
async fn a_majority_of_the_sentinels_is_needed_and_mistakes_are_named() -> Outcome {
    let servers = RedisSentinel::start().await?;
    let url = servers.new_store()?;
    expect_error(&url.replace("/locks", "/other"), "config", "knows no master of that name").await?;
    expect_error(&servers.sentinels[0].url(), "config", "redis+sentinel://").await?;
    let at_primary = format!("redis+sentinel://127.0.0.1:{}/locks", servers.primary.port());
    expect_error(&at_primary, "config", "is not a sentinel").await?;

    servers.sentinels[0].pause()?;
    lock_once(&url).await?;
    let locks = at(&url).await?;
    let guard = locks.mutex("/job").acquire().await?;
    servers.sentinels[0].kill()?;
    servers.sentinels[1].kill()?;
    expect_error(&url, "unavailable", "no majority of the sentinels").await?;
    soon("the loss", guard.lost()).await;
    drop(guard);
    let refused = locks.mutex("/other").wait(Duration::from_millis(100)).acquire().await;
    assert!(matches!(refused, Err(Error::Unavailable { .. })), "{refused:?}");
    servers.sentinels[1].restart().await?;
    Ok(locks.mutex("/job").acquire().await.map(drop)?)
}
