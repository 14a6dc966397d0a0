//! Child processes that increment one counter, and the checks of their log.

#![allow(dead_code, reason = "each executable uses only some of these helpers")]

use std::{
    env,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use zklock::sqlx;
use zklock_fixtures::{
    Outcome, Problem,
    child::{Child, hear, say},
    size,
};
use zklock_testkit::{Signal, ZooKeeper};

use crate::{
    process::{DATABASE, MODE, Process, ROUNDS, SESSION, URL, tables},
    store::Store,
};

/// One row of the log.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) value: i64,
    pub(crate) token: String,
    pub(crate) node: String,
}

/// Starts one process for each item of `rounds`, which gives its number of increments. A process
/// with `usize::MAX` rounds is killed after its first few increments.
pub(crate) async fn count(store: Store, mode: &str, rounds: &[usize]) -> Outcome<Vec<Entry>> {
    let storage = store.create("counting").await?;
    if let Some(chroot) = &storage.chroot
        && mode.starts_with("fair")
    {
        let zookeeper = ZooKeeper::shared().await?;
        // A permanent child keeps the directory alive, so that ZooKeeper's sequence numbers do not
        // restart.
        zookeeper.create_node(&format!("{}/counter", chroot.path()), b"").await?;
        zookeeper.create_node(&format!("{}/counter/stays", chroot.path()), b"").await?;
    }
    let process = Process::open(&storage.url, &storage.database, Duration::from_secs(10)).await?;
    tables(&process).await?;
    let mut children = Vec::new();
    for rounds in rounds {
        let settings = [
            (URL, storage.url.clone()),
            (DATABASE, storage.database.clone()),
            // Only the process that is killed needs a short session timeout.
            (SESSION, if *rounds == usize::MAX { "6000" } else { "10000" }.to_owned()),
            (MODE, mode.to_owned()),
            (ROUNDS, rounds.to_string()),
        ];
        let settings = settings.each_ref().map(|(name, value)| (*name, value.as_str()));
        children.push((*rounds, Child::start("count", &settings)?));
    }
    for (_, child) in &mut children {
        child.says("ready")?;
    }
    for (_, child) in &mut children {
        child.tell("go")?;
    }
    let mut reported = 0;
    tokio::task::spawn_blocking(move || {
        let (endless, finite): (Vec<_>, Vec<_>) =
            children.into_iter().partition(|(rounds, _)| *rounds == usize::MAX);
        for (_, child) in endless {
            for _ in 0..size(8, 20) {
                child.says("one")?;
                reported += 1;
            }
            child.signal(Signal::Kill)?;
        }
        for (rounds, child) in finite {
            for _ in 0..rounds {
                child.says("one")?;
                reported += 1;
            }
            child.says("done")?;
            child.ends()?;
        }
        Outcome::Ok(reported)
    })
    .await?
    .map(|all| reported = all)?;

    let value: i64 = sqlx::query_scalar("SELECT value FROM counter").fetch_one(&process.pool).await?;
    let rows: Vec<(i64, String, String)> =
        sqlx::query_as("SELECT value, token, node FROM log ORDER BY value, token")
            .fetch_all(&process.pool)
            .await?;
    let log: Vec<_> = rows.into_iter().map(|(value, token, node)| Entry { value, token, node }).collect();
    // Each increment wrote one log row in the same transaction, so the row count must equal the
    // counter.
    assert_eq!(i64::try_from(log.len())?, value, "the log and the counter differ");
    let killed = rounds.contains(&usize::MAX);
    assert!(
        if killed { value >= reported } else { value == reported },
        "{reported} were reported, {value} are stored"
    );
    for (number, entry) in (0..).zip(&log) {
        assert_eq!(entry.value, number, "two read the same: {entry:?}");
    }
    for pair in log.windows(2) {
        assert!(pair[0].token < pair[1].token, "an older token after a newer one: {pair:?}");
    }
    process.locks.close().await;
    Ok(log)
}

pub(crate) async fn child() -> Outcome {
    let process = Arc::new(Process::of_child().await?);
    let (mode, rounds) = (env::var(MODE)?, env::var(ROUNDS)?.parse::<usize>()?);
    let begun = Arc::new(AtomicUsize::new(0));
    say("ready");
    hear()?;
    let mut tasks = Vec::new();
    for _ in 0..4 {
        let (process, mode, begun) = (process.clone(), mode.clone(), begun.clone());
        tasks.push(tokio::spawn(async move {
            while begun.fetch_add(1, Ordering::Relaxed) < rounds {
                match mode.as_str() {
                    "fair" => process.increment_fair().await?,
                    "fair unfenced" => process.increment_fair_unfenced().await?,
                    _ => process.increment_unfair_unfenced().await?,
                }
                say("one");
            }
            Ok::<_, Problem>(())
        }));
    }
    for task in tasks {
        task.await??;
    }
    process.locks.close().await;
    say("done");
    Ok(())
}
