//! Makes the calls of one run at their times, whether or not the earlier ones have returned.

use std::time::Duration;

use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until},
};

use super::traffic::{Arrival, SECONDS};
use crate::{
    measure::{Contestant, percentile},
    payment::{check_total, instance::Instance},
    processor,
};

/// The highest median latency that counts as normal. A call that waits for longer has joined the queue.
const NORMAL_MILLIS: f64 = 50.0;

pub(super) struct Outcome {
    /// The processor time of the instances and the servers, divided by the number of calls.
    pub(super) processor_millis: f64,
    /// The median latency of the busiest account's calls, by the second in which they arrived.
    pub(super) latencies: Vec<f64>,
}

impl Outcome {
    pub(super) fn has_recovered(&self) -> bool {
        self.latencies.last().is_some_and(|&millis| millis <= NORMAL_MILLIS)
    }
}

/// A call that has returned.
struct Call {
    account: u32,
    arrived_at: Duration,
    latency: Duration,
}

pub(super) async fn run(
    instances: &[impl Instance],
    contestant: Contestant,
    arrivals: Vec<Arrival>,
) -> anyhow::Result<Outcome> {
    let total_before = instances[0].total().await?;
    let time_before = processor::used_time()?;

    let start = Instant::now();
    let mut running = JoinSet::new();
    for Arrival { at, instance, payment } in arrivals {
        sleep_until(start + at).await;
        let instance = instances[instance as usize].clone();
        running.spawn(async move {
            instance.pay(contestant, payment).await?;
            // The latency counts from the planned time, because a busy machine also starts the call late.
            anyhow::Ok(Call { account: payment.account, arrived_at: at, latency: (start + at).elapsed() })
        });
    }
    let calls = running.join_all().await.into_iter().collect::<anyhow::Result<Vec<_>>>()?;

    let used_time = processor::used_time()?.saturating_sub(time_before);
    check_total(&instances[0], total_before, calls.len(), contestant).await?;

    Ok(Outcome {
        processor_millis: millis(used_time) / calls.len() as f64,
        latencies: (0..SECONDS).map(|second| median_latency(&calls, second)).collect(),
    })
}

fn median_latency(calls: &[Call], second: u64) -> f64 {
    let selected = calls.iter().filter(|call| call.account == 0 && call.arrived_at.as_secs() == second);
    percentile(selected.map(|call| millis(call.latency)).collect(), 50)
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}
