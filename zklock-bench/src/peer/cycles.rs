use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use tokio::task::JoinSet;

use super::locker::Locker;
use crate::{
    protocol::{COLD_FOLDER, Cycles, SHARED_PATH, Shape},
    stats::percentile,
};

/// How long a [`Shape::Idle`] task pauses before each cycle.
const PAUSE: Duration = Duration::from_millis(1);

pub(super) async fn run<L: Locker>(
    locker: &L,
    shape: Shape,
    tasks: usize,
    millis: u64,
) -> anyhow::Result<Cycles> {
    let paths: Vec<_> = (0..tasks).map(|task| path(shape, task, 0, 0)).collect();
    for path in &paths {
        locker.prepare(path).await?;
    }
    let start = Instant::now();
    let end = start + Duration::from_millis(millis);
    let together = if tasks > 1 { locker.cycle_together(&paths, end).await? } else { None };
    let (latencies, in_order) = match together {
        Some(latencies) => (latencies, None),
        None => with_tasks(locker, shape, tasks, end).await?,
    };
    let mut latencies: Vec<u64> =
        latencies.iter().map(|latency| u64::try_from(latency.as_nanos())).collect::<Result<_, _>>()?;
    Ok(Cycles {
        count: latencies.len() as u64,
        nanos: u64::try_from(start.elapsed().as_nanos())?,
        acquire_p50: percentile(&mut latencies, 50),
        acquire_p99: percentile(&mut latencies, 99),
        in_order,
    })
}

/// Runs `tasks` tasks until `end`. Returns the latency of each acquire, and whether the grants were
/// in FIFO order if the lock can report that.
async fn with_tasks<L: Locker>(
    locker: &L,
    shape: Shape,
    tasks: usize,
    end: Instant,
) -> anyhow::Result<(Vec<Duration>, Option<bool>)> {
    let order = (shape == Shape::Shared).then(|| Arc::new(Mutex::new(Order::default())));
    // The current time makes the cold paths of this run different from those of all other runs.
    let run = crate::clock::shared_nanos();
    let mut set = JoinSet::new();
    for task in 0..tasks {
        let (locker, order) = (locker.clone(), order.clone());
        set.spawn(async move {
            let mut latencies = Vec::new();
            while Instant::now() < end {
                if shape == Shape::Idle {
                    // Tokio's timers fire on whole milliseconds. With them, the server's idle time,
                    // and hence its response time, would depend on how long the previous cycle
                    // took.
                    tokio::task::spawn_blocking(|| std::thread::sleep(PAUSE)).await?;
                }
                let cycle = if L::MAKES_PATHS { latencies.len() } else { 0 };
                let path = path(shape, task, cycle, if L::MAKES_PATHS { run } else { 0 });
                let asked = Instant::now();
                let held = locker.acquire(&path).await?;
                latencies.push(asked.elapsed());
                if let Some(order) = &order {
                    let position = locker.position(&held);
                    order.lock().unwrap_or_else(PoisonError::into_inner).granted(position);
                }
                match shape {
                    Shape::Idle => locker.release_and_settle(held).await?,
                    Shape::Own | Shape::Shared | Shape::Cold => locker.release(held).await?,
                }
            }
            anyhow::Ok(latencies)
        });
    }
    let mut latencies = Vec::new();
    while let Some(task) = set.join_next().await {
        latencies.append(&mut task??);
    }
    locker.settled().await?;
    let verdict = order.and_then(|order| order.lock().unwrap_or_else(PoisonError::into_inner).verdict());
    Ok((latencies, verdict))
}

fn path(shape: Shape, task: usize, cycle: usize, run: u64) -> String {
    match shape {
        Shape::Own | Shape::Idle => format!("/own-{task}"),
        Shape::Shared => SHARED_PATH.into(),
        Shape::Cold => format!("{COLD_FOLDER}/{run}-{task}-{cycle}"),
    }
}

/// Checks that each holder has a higher queue position than the previous holder.
#[derive(Default)]
struct Order {
    last: Option<u128>,
    broken: bool,
}

impl Order {
    fn granted(&mut self, position: Option<u128>) {
        self.broken |= position.is_some() && position <= self.last;
        self.last = position;
    }

    fn verdict(&self) -> Option<bool> {
        self.last.map(|_| !self.broken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_back_breaks_the_order() {
        let verdict = |positions: &[u128]| {
            let mut order = Order::default();
            for &position in positions {
                order.granted(Some(position));
            }
            order.verdict()
        };
        assert_eq!(verdict(&[]), None);
        assert_eq!(verdict(&[1, 2, 5]), Some(true));
        assert_eq!(verdict(&[1, 5, 2, 6]), Some(false));
        assert_eq!(verdict(&[1, 1]), Some(false));
    }
}
