//! Compares plain locks with `rslock` on Redis, and with Curator on ZooKeeper. One call acquires a
//! lock and releases it at once.
//!
//! zklock uses fair mutexes and drops its guards, as the attribute does. The baselines and the blocking workloads
//! wait for each release. `rslock` has no queue, so it is not measured with many tasks on one key. Curator has one
//! thread and one `InterProcessMutex` for each task, and both contestants first load the server to warm up the JVMs.

use std::time::Duration;

use rslock::LockManager;
use zklock::Locks;
use zklock_testkit::Redis;

use crate::{
    curator::{self, Curator},
    measure::{Contestant, Plan, Run, compare, repeat, repeat_on_threads},
    report::{Summary, number, print_header, print_row},
};

#[derive(Clone, Copy)]
struct Load {
    name: &'static str,
    tasks: u32,
    keys: u32,
    /// Whether each task is a thread that calls `run_blocking`.
    is_blocking: bool,
}

const ONE_TASK: Load = Load { name: "1 task", tasks: 1, keys: 1, is_blocking: false };
const OWN_KEYS: Load = Load { name: "64 tasks, 64 keys", tasks: 64, keys: 64, is_blocking: false };
const ONE_KEY: Load = Load { name: "64 tasks, one key", tasks: 64, keys: 1, is_blocking: false };
const BLOCKING: [Load; 3] = [
    Load { name: "blocking, 1 thread", is_blocking: true, ..ONE_TASK },
    Load { name: "blocking, 64 threads, 64 keys", is_blocking: true, ..OWN_KEYS },
    Load { name: "blocking, 64 threads, one key", is_blocking: true, ..ONE_KEY },
];

/// `rslock` has no queue, and gives up after a few attempts, so it is not measured on one key.
pub(crate) async fn redis(plan: Plan, summary: &mut Summary) -> anyhow::Result<()> {
    let server = Redis::start(&[]).await?;
    server.backdate(&server.url())?;
    let locks = Locks::connect(&server.url()).await?;
    let manager = LockManager::new(vec![server.url()]);
    let rslock = async |load: Load| {
        let manager = manager.clone();
        let cycle = move |task: u32, _| {
            let manager = manager.clone();
            async move {
                let path = format!("/rslock/{task}");
                manager.lock(path.as_str(), Duration::from_secs(30)).await?.release().await;
                anyhow::Ok(())
            }
        };
        repeat(load.tasks, plan.time, cycle).await
    };
    measure("Redis, `rslock`", &locks, rslock, &[ONE_TASK, OWN_KEYS], plan, summary).await
}

pub(crate) async fn zookeeper(plan: Plan, summary: &mut Summary) -> anyhow::Result<()> {
    let server = curator::start_server().await?;
    let locks = Locks::builder(&server.url()).session_timeout(Duration::from_secs(30)).await?;
    let mut curator = Curator::start(server.connect_string(), None)?;
    let mut curator = async |load: Load, time| {
        anyhow::Ok(curator.run(1, load.tasks, load.keys, Duration::ZERO, Duration::ZERO..time).await?.0)
    };
    // The server and Curator are slow until their JVMs have compiled the busy code.
    curator(OWN_KEYS, plan.time * 40).await?;
    zklock(&locks, OWN_KEYS, plan.time * 20).await?;
    // Curator needs about a tenth of a second to queue 64 threads, which would distort a short run.
    let plan = Plan { time: plan.time * 3, ..plan };
    let curator = async |load| curator(load, plan.time).await;
    let loads = [[ONE_TASK, OWN_KEYS, ONE_KEY], BLOCKING].concat();
    measure("ZooKeeper, Curator", &locks, curator, &loads, plan, summary).await
}

async fn measure(
    name: &str,
    locks: &Locks,
    mut baseline: impl AsyncFnMut(Load) -> anyhow::Result<Run>,
    loads: &[Load],
    plan: Plan,
    summary: &mut Summary,
) -> anyhow::Result<()> {
    print_header(&format!("Locks: {name}"), &["workload", "the other, locks/s", "zklock, locks/s", "ratio"]);
    for &load in loads {
        let comparison = compare(plan.rounds, async |contestant| match contestant {
            Contestant::Baseline => baseline(load).await,
            Contestant::Zklock => zklock(locks, load, plan.time).await,
        });
        let comparison = comparison.await?;
        let figures = [comparison.baseline.rate(), comparison.zklock.rate(), comparison.ratio()];
        print_row(load.name, &figures.map(number));
        summary.add(load.name, name, number(comparison.ratio()));
    }
    locks.close().await;
    Ok(())
}

/// A task drops each guard without waiting for the release, as an async `#[zk_lock]` function does. A
/// thread waits for the release, as Curator does.
async fn zklock(locks: &Locks, load: Load, time: Duration) -> anyhow::Result<Run> {
    let locks = locks.clone();
    let lock = move |task: u32| locks.mutex(format!("/zklock/{}", task % load.keys));
    if load.is_blocking {
        let cycle = move |task| Ok(lock(task).timeout(Duration::from_secs(5)).run_blocking(|_| ())?);
        return repeat_on_threads(load.tasks, time, cycle).await;
    }
    let cycle = move |task: u32, _| {
        let lock = lock(task);
        async move { anyhow::Ok(lock.acquire().await?.check()?) }
    };
    repeat(load.tasks, time, cycle).await
}
