//! Queues the requests for records, and repeats them until the server replies or their wait ends.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use crate::{
    background::clock::Tick,
    backoff::Backoff,
    boxed::BoxFuture,
    error::Error,
    store::{
        job::{JobReply, JobRequest},
        queue::{QueueStore, shared::JobAttempt},
    },
    sync::race,
};

/// The pauses between the attempts of one request.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

impl QueueStore {
    /// Passes `request` to the worker until the server has replied or the wait has ended.
    pub(in crate::store::queue) fn request_job(
        &self,
        request: JobRequest,
    ) -> BoxFuture<'static, Result<JobReply, Error>> {
        let queue = if request.is_holder { &self.jobs.holders } else { &self.jobs.others }.clone();
        let shared = self.shared.clone();
        let timers = self.timers.clone();
        let Self { lease, outage_wait, .. } = *self;

        Box::pin(async move {
            let asked = Tick::now();
            let mut last_cause = None;
            let attempts = async {
                let mut pauses = PAUSES;
                loop {
                    let (sender, reply) = oneshot::channel();
                    // If the worker has stopped, this drops `sender`, which gives `Closed` below.
                    drop(queue.send((request.clone(), sender)));
                    match reply.await.unwrap_or(Err(Error::closed())) {
                        Err(Error::Unavailable { source, .. }) => last_cause = source,
                        result => return Some(result),
                    }

                    if Tick::now() >= request.wait_until {
                        return None;
                    }
                    timers.sleep_until(Tick::now() + pauses.next_pause()).await;
                }
            };

            let deadline = || {
                let state = shared.lock();
                let outage =
                    outage_wait.map_or(Tick::NEVER, |wait| (asked + wait).max(state.last_reply + lease));
                request.deadline(state.last_job_reply).min(outage)
            };
            let expiry = async {
                while Tick::now() < deadline() && !shared.is_closed() {
                    timers.sleep_until(deadline()).await;
                }
            };

            let result = race(attempts, expiry).await.flatten();
            result.unwrap_or_else(|| {
                Err(Error::unavailable(shared.server.clone(), asked.elapsed(), last_cause))
            })
        })
    }
}

/// One end of the worker's two queues.
pub(crate) struct Queues<T> {
    holders: T,
    others: T,
}

pub(crate) type Senders = Queues<mpsc::UnboundedSender<JobAttempt>>;
pub(crate) type Receivers = Queues<mpsc::UnboundedReceiver<JobAttempt>>;

pub(crate) fn queues() -> (Senders, Receivers) {
    let holders = mpsc::unbounded_channel();
    let others = mpsc::unbounded_channel();
    (Queues { holders: holders.0, others: others.0 }, Queues { holders: holders.1, others: others.1 })
}

impl Receivers {
    /// Returns the next attempt, and prefers those of calls that hold their lock.
    pub(super) async fn next(&mut self) -> Option<JobAttempt> {
        tokio::select! {
            biased;
            Some(attempt) = self.holders.recv() => Some(attempt),
            Some(attempt) = self.others.recv() => Some(attempt),
            else => None,
        }
    }
}
