//! Three processes schedule a job for every second, through rolling restarts, a kill and an outage.
//!
//! A slow machine can cost a period too, so the test counts its own slow requests as faults. A restart is no fault.

use std::{
    collections::BTreeSet,
    env,
    ops::RangeInclusive,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::sleep;
use zklock::{
    Error, Guard, Locks,
    sqlx::{self, Connection, SqliteConnection},
    zk_lock,
};
use zklock_fixtures::{
    Outcome, PATIENCE,
    child::{Child, say},
    expect_that,
    jobs::{runs, yearly},
    process::URL,
    shared_store::Store,
    store::SHORT,
};
use zklock_testkit::{Proxy, Signal};

use super::history::{millis, now};

zklock_fixtures::on_every_shared_store!(no_period_runs_twice_and_none_is_missed_without_a_fault);

/// The time in milliseconds after which a round of `note_slow_calls` counts as a fault.
const SLOW: u64 = 300;

/// The seconds in which a fault may have cost a run.
type Faults = Arc<Mutex<Vec<RangeInclusive<u64>>>>;

#[zk_lock(path = "/jobs/tick", cron = "* * * * * *", timeout = "1m")]
async fn tick(#[guard] guard: &Guard) -> Result<(), Error> {
    let second = guard.period_start().map_or(0, millis) / 1000;
    say(&format!("started {second}"));
    sleep(Duration::from_millis(100)).await;
    say(&format!("succeeded {second}"));
    Ok(())
}

pub(crate) async fn child() -> Outcome {
    let locks = Locks::builder(&env::var(URL)?).session_timeout(SHORT).connect_timeout(PATIENCE).await?;
    let draining = locks.drain_on_signal()?;
    locks.schedule(tick)?;
    say("ready 0");

    draining.await;
    assert!(locks.shutdown(PATIENCE).await);
    say("stopped 0");
    Ok(())
}

async fn no_period_runs_twice_and_none_is_missed_without_a_fault(store: Store) -> Outcome {
    let storage = store.create("schedule").await?;
    let faults = Faults::default();
    let witness = Locks::builder(&storage.url).connect_timeout(PATIENCE).await?;
    let witness = tokio::spawn(note_slow_calls(witness, faults.clone()));

    let proxy = if store == Store::Sqlite { None } else { Some(Proxy::start(&storage.url).await?) };
    let url = proxy.as_ref().map_or_else(|| storage.url.clone(), |proxy| proxy.url(&storage.url));
    let mut fleet = Fleet { url, children: Vec::new(), started: BTreeSet::new(), succeeded: BTreeSet::new() };
    for _ in 0..3 {
        fleet.add().await?;
    }

    // Each restart hits the process that has just started a run.
    for _ in 0..3 {
        let (running, _) = fleet.next("started").await?;
        fleet.children[running].signal(Signal::Terminate)?;
        fleet.next("stopped").await?;
        fleet.add().await?;
    }

    let (running, killed) = fleet.next("started").await?;
    fleet.children[running].signal(Signal::Kill)?;
    fleet.add().await?;
    let recovered = fleet.success_after(killed).await?;
    faults.lock().expect("no panic").push(killed..=recovered);

    let cut = now() / 1000;
    outage(proxy.as_ref(), &storage.url).await?;
    let recovered = fleet.success_after(now() / 1000).await?;
    faults.lock().expect("no panic").push(cut..=recovered);

    let last = fleet.success_after(recovered + 1).await?;
    witness.abort();
    let faults = faults.lock().expect("no panic");
    for second in *fleet.started.first().ok_or("no run")?..last {
        let is_excused = faults.iter().any(|fault| fault.contains(&second));
        assert!(
            fleet.succeeded.contains(&second) || is_excused,
            "{second}: {:?}, {faults:?}",
            fleet.succeeded
        );
    }
    println!("{} runs, and the faults {faults:?}", fleet.succeeded.len());
    Ok(())
}

/// Makes the store unreachable for at least one whole period.
async fn outage(proxy: Option<&Proxy>, url: &str) -> Outcome {
    let end = now() / 1000 + 2;
    let period_passed = expect_that("a period to pass", || now() / 1000 >= end);
    if let Some(proxy) = proxy {
        proxy.refuse();
        proxy.cut();
        period_passed.await;
        return Ok(proxy.heal()?);
    }

    let mut lock_file = SqliteConnection::connect(&format!("{url}-locks")).await?;
    sqlx::raw_sql("PRAGMA busy_timeout = 60000; BEGIN EXCLUSIVE").execute(&mut lock_file).await?;
    period_passed.await;
    Ok(lock_file.close().await?)
}

/// Keeps running other jobs on the store, and notes when that is slow.
async fn note_slow_calls(locks: Locks, faults: Faults) {
    for round in 0..=u32::MAX {
        let began = now();
        let result = runs(yearly(&locks, &format!("/witness/{round}"))).await;
        sleep(Duration::from_millis(100)).await;
        if result.is_err() || now() - began > SLOW {
            faults.lock().expect("no panic").push(began / 1000..=now() / 1000);
        }
    }
}

struct Fleet {
    url: String,
    /// All processes, including those that have ended.
    children: Vec<Child>,
    started: BTreeSet<u64>,
    succeeded: BTreeSet<u64>,
}

impl Fleet {
    async fn add(&mut self) -> Outcome {
        self.children.push(Child::start("schedule", &[(URL, &self.url)])?);
        self.next("ready").await.map(drop)
    }

    async fn success_after(&mut self, second: u64) -> Outcome<u64> {
        loop {
            if let Some(later) = self.succeeded.range(second + 1..).next() {
                return Ok(*later);
            }
            self.next("succeeded").await?;
        }
    }

    /// Records what the children say until one reports `wanted`. Returns that child, and the period that it names.
    async fn next(&mut self, wanted: &str) -> Outcome<(usize, u64)> {
        let deadline = std::time::Instant::now() + PATIENCE;
        while std::time::Instant::now() < deadline {
            for (index, child) in self.children.iter().enumerate() {
                while let Ok(line) = child.says_within(Duration::ZERO, "") {
                    let (event, second) = line.split_once(' ').ok_or("the line has no period")?;
                    let second = second.parse()?;
                    match event {
                        "started" => assert!(self.started.insert(second), "{second} has started twice"),
                        "succeeded" => _ = self.succeeded.insert(second),
                        _ => {}
                    }
                    if event == wanted {
                        return Ok((index, second));
                    }
                }
            }
            sleep(Duration::from_millis(10)).await;
        }
        Err(format!("no process has reported {wanted:?}").into())
    }
}
