//! Redis Cluster.

use std::time::Duration;

use zklock_testkit::{Redis, RedisCluster, wait_until};

use crate::{
    FAILOVER, at, expect_error, expect_error_with,
    load::Load,
    lock_once,
    support::{Outcome, soon},
};

/// The start of the key names of a cluster's first store.
const KEYS: &str = "{store0:zklock}:";

/// Asks `replica` to take over until it has done so. Redis abandons each attempt after five seconds.
async fn fail_over(replica: &Redis) -> Outcome {
    let is_done = async || {
        drop(replica.command("CLUSTER FAILOVER"));
        let promoted = replica.wait_for("INFO replication", "role:master");
        matches!(tokio::time::timeout(Duration::from_secs(6), promoted).await, Ok(Ok(())))
    };
    Ok(wait_until(FAILOVER, "the failover", is_done).await?)
}

#[tokio::test]
async fn g01_a_manual_failover_and_a_killed_primary_under_load() -> Outcome {
    let mut cluster = RedisCluster::start().await?;
    let (_, owner) = cluster.locate(KEYS)?;
    cluster.add_replica(owner).await?;
    let url = cluster.new_store()?;
    let (first, second) = (&cluster.nodes[owner], &cluster.nodes[3]);
    let (mut load, holder) = (Load::start(&url).await?, at(&url).await?);
    load.survive(&holder, async |_| fail_over(second).await).await?;

    // The first primary now becomes the primary again, without a restart.
    first.wait_for("INFO replication", "master_link_status:up").await?;
    load.survive(&holder, async |_| {
        second.kill()?;
        Ok(cluster.detect_failures()?)
    })
    .await?;
    load.finish().await
}

/// After the first node has failed, the other nodes have half of `session_timeout` to answer.
fn patient(url: &str) -> zklock::LocksBuilder {
    at(url).session_timeout(Duration::from_mins(1))
}

#[tokio::test]
async fn g01_no_script_runs_on_a_half_migrated_slot() -> Outcome {
    let cluster = RedisCluster::start().await?;
    let url = cluster.new_store()?;
    let (slot, owner) = cluster.locate(KEYS)?;
    let (source, target) = (&cluster.nodes[owner], &cluster.nodes[(owner + 1) % 3]);
    let (source_id, target_id) = (source.command("CLUSTER MYID")?, target.command("CLUSTER MYID")?);
    let migrate = |key: &str| source.command(&format!("MIGRATE 127.0.0.1 {} {key} 0 30000", target.port()));
    let mut load = Load::start(&url).await?;
    load.survive(&at(&url).await?, async |old| {
        target.command(&format!("CLUSTER SETSLOT {slot} IMPORTING {source_id}"))?;
        source.command(&format!("CLUSTER SETSLOT {slot} MIGRATING {target_id}"))?;
        // Every heartbeat and every new entry would change one of these keys.
        let state = || {
            Ok::<_, zklock_testkit::Error>([
                source.command(&format!("HGETALL {KEYS}server"))?,
                source.command(&format!("ZRANGE {KEYS}line 0 -1"))?,
            ])
        };
        let before = state()?;
        migrate(&format!("{KEYS}sessions"))?;
        expect_error(&url, "unavailable", "being migrated").await?;
        // A node that lacks the user must not hide the migration.
        source.command("ACL SETUSER shop on >secret ~* &* +@all")?;
        expect_error_with(patient, &url.replace("//", "//shop:secret@"), "unavailable", "being migrated")
            .await?;
        soon("the loss", old.lost()).await;
        assert_eq!(state()?, before);
        for key in source.command(&format!("CLUSTER GETKEYSINSLOT {slot} 100"))?.lines() {
            migrate(key)?;
        }
        for node in [target, source] {
            node.command(&format!("CLUSTER SETSLOT {slot} NODE {target_id}"))?;
        }
        Ok(())
    })
    .await?;
    load.finish().await
}

#[tokio::test]
async fn any_node_leads_to_the_locks_and_mistakes_are_named() -> Outcome {
    let cluster = RedisCluster::start().await?;
    let (_, owner) = cluster.locate("{zklock}:")?;
    cluster.nodes[owner].backdate_keys("0", "{zklock}:")?;
    let rights = "~{zklock}:* &{zklock}:* +@hash +@sortedset +@pubsub +@scripting +@connection +info +time";
    for node in &cluster.nodes {
        node.command(&format!("ACL SETUSER shop on >secret {rights}"))?;
    }
    for node in &cluster.nodes {
        lock_once(&format!("redis+cluster://shop:secret@127.0.0.1:{}", node.port())).await?;
        expect_error(&node.url(), "config", "redis+cluster://").await?;
    }
    assert_eq!(cluster.nodes[owner].command("HEXISTS {zklock}:server ticket")?, "1");
    expect_error(&format!("{}/1", cluster.nodes[0].url()), "config", "redis+cluster://").await?;
    let with_login = |login: &str| cluster.url().replace("//", &format!("//{login}@"));
    expect_error(&with_login("shop:wrong-secret"), "refused", "WRONGPASS").await?;
    expect_error(&format!("{}?prefix=other", with_login("shop:secret")), "refused", "permissions").await?;
    let single = Redis::shared().await?.url().replace("redis:", "redis+cluster:");
    expect_error(&single, "config", "not in cluster mode").await?;

    cluster.nodes[(owner + 1) % 3].pause()?;
    lock_once(&cluster.url()).await
}
