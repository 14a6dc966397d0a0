//! Notices a leader whose task is no longer polled.
//!
//! Heartbeats run on zklock's own thread and a term has no `timeout`, so a leader whose runtime
//! hangs would keep its lock forever. A watchdog on the background thread therefore pings the task
//! that runs the leader's work. If the task does not reply, the watchdog logs an error and, if the
//! user has set a limit, ends the term.

use std::{convert::Infallible, future::pending, sync::Arc, time::Duration};

use tokio::{
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};

use crate::{
    background::clock::Clock,
    error::LostReason,
    handle::locks::{LeaderStall, Locks},
    hold::{Hold, Overseer, reaper::Reaper},
    observe::log,
};

/// Starts a watchdog that detects a hung leader, and replies to the watchdog's pings. Dropping this
/// future stops the watchdog.
///
/// Poll this future in the same task as the leader's work. Poll it first, because the work may
/// already block the thread in its first poll.
pub(super) async fn reply_to_watchdog(locks: &Locks, hold: &Arc<Hold>) -> Infallible {
    // Start the watchdog only with the real clock. With a test clock, zklock has no background
    // thread, so the watchdog would hang together with the leader.
    if let Clock::System = locks.clock() {
        let (pings, mut received) = mpsc::channel(1);
        let watchdog =
            Watchdog { hold: hold.clone(), reaper: locks.reaper().clone(), stall: locks.leader_stall() };
        locks.background().serve(async move {
            tokio::select! {
                () = pings.closed() => {}
                () = watchdog.run(&pings) => {}
            }
        });

        while let Some(reply) = received.recv().await {
            let _ = reply.send(());
        }
    }

    pending().await
}

struct Watchdog {
    hold: Arc<Hold>,
    reaper: Arc<Reaper>,
    stall: LeaderStall,
}

impl Watchdog {
    async fn run(&self, pings: &mpsc::Sender<oneshot::Sender<()>>) {
        let limit = self.stall.limit.unwrap_or(Duration::MAX);
        let log_after = self.stall.log_after.min(limit);

        loop {
            sleep(log_after / 4).await;
            let (ping, mut reply) = oneshot::channel();
            if self.hold.status().is_err() || pings.send(ping).await.is_err() {
                return;
            }
            if timeout(log_after, &mut reply).await.is_ok() {
                continue;
            }

            if log_after < limit {
                self.log(
                    log_after,
                    "this process remains the leader for now; set `leader_stall_limit` to limit how long a \
                     term may stall",
                );
                if timeout(limit.saturating_sub(log_after), reply).await.is_ok() {
                    continue;
                }
            }

            self.log(
                limit,
                "zklock ends this term so that another instance can lead; check the work for \
                blocking calls",
            );
            // The call to `end` fails while a nested call is committing, and a hung task never
            // finishes that commit. Start the grace period directly in that case, so that the lock
            // is still released.
            if !self.hold.end(LostReason::Overrun) {
                self.reaper.ending(&self.hold);
            }
            return;
        }
    }

    fn log(&self, stalled: Duration, consequence: &str) {
        self.hold.span().in_scope(|| {
            log!(error: path = %self.hold.path(), token = %self.hold.token(), ?stalled,
                "the leader's task is not being polled (the runtime hangs, or the work blocks the thread); \
                {consequence}");
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{TestClock, api::leader::OPTIONS};

    #[tokio::test(start_paused = true)]
    async fn g06_a_leader_that_hangs_during_an_inner_commit_is_replaced() {
        let locks = Locks::builder("memory:").test_clock(&TestClock::new()).await.unwrap();
        let lock = locks.mutex("/leader").timeout(None).wait(Duration::from_hours(1));
        let leader = lock.clone().acquire().await.unwrap();
        let inner = Hold::nested(leader.hold(), OPTIONS);
        inner.start_commit().unwrap();

        let limit = Duration::from_secs(1);
        let stall = LeaderStall { log_after: limit, limit: Some(limit) };
        let watchdog = Watchdog { hold: leader.hold().clone(), reaper: locks.reaper().clone(), stall };
        let (pings, _unanswered) = mpsc::channel(1);
        watchdog.run(&pings).await;

        let _next = lock.acquire().await.expect("the hung leader has kept its lock");
        assert_eq!(leader.hold().status(), Err(LostReason::Overrun));
    }
}
