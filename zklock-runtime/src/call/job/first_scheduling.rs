//! Stores the moment at which any process has first scheduled a job.
//!
//! A schedule runs no period that has started before that moment. If each process used its own start instead, a new job
//! would miss its first time unnoticed whenever no process was up at that time.
//!
//! The moment has the format of a successful run, under a path of its own. Every store can therefore keep it, and
//! older releases see nothing worse than one more job in their list.
//!
//! A changed pattern counts as a new schedule. Otherwise a job that is moved from 03:00 to 04:00 by a deployment at noon
//! would run a second time on that day. The moment has room for only three digits of the pattern's hash, so a second
//! record has twelve more. Release 0.3 ignores that record, and a moment without it still counts.

use std::sync::{Arc, Weak};

use sha2::{Digest, Sha256};

use super::rules::{Reading, Rules};
use crate::{
    background::clock::Tick,
    error::Error,
    handle::locks::Locks,
    path::{LockPath, scheduled},
    store::job::{Change, JobOutcome, JobReply, JobRequest, MIN_REQUEST_TIME, Record, millis},
};

/// The time in the record of a pattern is this plus twelve digits of the hash. It lies in the future, so that no process
/// writes a replaced record back to Redis.
const FAR_FUTURE: i64 = 8_000_000_000_000;

pub(super) struct FirstScheduling {
    /// When this process has scheduled the job. The store may be reached only much later.
    scheduled: Tick,
    known: Option<i64>,
    /// The target of [`JobRequest::call`].
    in_progress: Arc<()>,
}

impl FirstScheduling {
    pub(super) fn new(locks: &Locks) -> Self {
        Self { scheduled: locks.clock().now(), known: None, in_progress: Arc::default() }
    }

    /// Returns the moment for the path `job`, by the store's clock. Only the first successful call contacts the store.
    pub(super) async fn moment(
        &mut self,
        locks: &Locks,
        job: &LockPath,
        rules: &Rules,
    ) -> Result<i64, Error> {
        let moment = match self.known {
            Some(moment) => moment,
            None => self.read_or_store(locks, job, rules).await?,
        };
        Ok(*self.known.insert(moment))
    }

    async fn read_or_store(&self, locks: &Locks, job: &LockPath, rules: &Rules) -> Result<i64, Error> {
        let path = scheduled::of(job);
        let call = Arc::downgrade(&self.in_progress);

        let pattern = record_of_pattern(rules);
        let nonce = pattern.nonce;
        let stored_moment = |reading: Reading| {
            let record = reading.last.filter(|record| record.nonce == nonce)?;
            (!rules.is_in_future(record.started, reading)).then_some(record.started)
        };

        // A record with another nonce is outdated, because a process of 0.3 may have replaced the moment since.
        let pattern_path = scheduled::pattern_of(job);
        let (known, known_reply) = exchange(locks, &pattern_path, None, Weak::new()).await?;
        let has_changed = known.last.is_some_and(|known| known.nonce == nonce && known != pattern);

        let (mut reading, reply) = exchange(locks, &path, None, call.clone()).await?;
        let own = (reply.now - millis(reply.sent.since(self.scheduled))).clamp(0, Record::LATEST_START);
        if has_changed || stored_moment(reading).is_none() {
            let record = Record { started: own, attempt: 1, nonce, outcome: JobOutcome::Succeeded };
            let change = Change { from: reply.stored.unwrap_or(Record::RESET), to: record.encode() };
            (reading, _) = exchange(locks, &path, Some(change), call).await?;
        }

        // This write comes last, so that a process which dies in between leaves the change for the next one to notice.
        if known.last != Some(pattern) {
            let change = Change { from: known_reply.stored.unwrap_or(Record::RESET), to: pattern.encode() };
            exchange(locks, &pattern_path, Some(change), Weak::new()).await?;
        }

        // A process that has scheduled the job later may have reached the store first.
        Ok(stored_moment(reading).map_or(own, |stored| stored.min(own)))
    }
}

/// Returns the record that identifies the job's times.
fn record_of_pattern(rules: &Rules) -> Record {
    let hash = Sha256::digest(rules.periods.to_string());
    let nonce = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]) % 1000;
    let digits =
        i64::from_be_bytes([0, 0, hash[4], hash[5], hash[6], hash[7], hash[8], hash[9]]) % 1_000_000_000_000;
    Record { started: FAR_FUTURE + digits, attempt: 1, nonce, outcome: JobOutcome::Succeeded }
}

/// Sends one request of a schedule. The reading has no record if the stored one is damaged.
pub(super) async fn exchange(
    locks: &Locks,
    path: &LockPath,
    change: Option<Change>,
    call: Weak<()>,
) -> Result<(Reading, JobReply), Error> {
    let wait_until = locks.clock().now() + MIN_REQUEST_TIME;
    let request =
        JobRequest { path: path.clone(), change, wait_until, is_holder: false, outlasts_queue: true, call };
    let reply = locks.store().job(request).await?;

    let delay = millis(locks.clock().elapsed(reply.sent));
    Ok((Reading { last: reply.stored.and_then(Record::decode), now: reply.now, delay }, reply))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{
        TestClock,
        call::job::{JobKind, period::Periods},
    };

    #[tokio::test(start_paused = true)]
    async fn the_earlier_of_the_stored_and_the_own_moment_counts() {
        let clock = TestClock::new();
        let locks = Locks::builder("memory:").test_clock(&clock).await.unwrap();
        let job = LockPath::new("/job").unwrap();
        let rules = Rules { periods: Periods::Fixed(1000), attempts: 1, kind: JobKind::Plain };
        let [mut first, mut second, mut third] = [(); 3].map(|()| {
            clock.advance(Duration::from_secs(1));
            FirstScheduling::new(&locks)
        });

        assert_eq!(second.moment(&locks, &job, &rules).await.unwrap(), 2000);
        assert_eq!(first.moment(&locks, &job, &rules).await.unwrap(), 1000);
        assert_eq!(third.moment(&locks, &job, &rules).await.unwrap(), 2000);
    }

    #[tokio::test(start_paused = true)]
    async fn every_change_of_the_times_renews_the_moment_and_a_moment_of_0_3_counts() {
        let clock = TestClock::new();
        let locks = Locks::builder("memory:").test_clock(&clock).await.unwrap();
        let job = LockPath::new("/job").unwrap();
        let rules = |length| Rules { periods: Periods::Fixed(length), attempts: 1, kind: JobKind::Plain };
        let nonce = |length| record_of_pattern(&rules(length)).nonce;
        let colliding = (1001..100_000).find(|&length| nonce(length) == nonce(1000)).unwrap();
        let deploy = async |length| {
            clock.advance(Duration::from_secs(1));
            FirstScheduling::new(&locks).moment(&locks, &job, &rules(length)).await.unwrap()
        };
        let deploy_0_3 = async |length, started| {
            let path = scheduled::of(&job);
            let (_, reply) = exchange(&locks, &path, None, Weak::new()).await.unwrap();
            let to = Record { started, ..record_of_pattern(&rules(length)) }.encode();
            let change = Change { from: reply.stored.unwrap_or(Record::RESET), to };
            exchange(&locks, &path, Some(change), Weak::new()).await.unwrap();
        };

        deploy_0_3(1000, 7).await;
        assert_eq!(deploy(1000).await, 7);
        assert_eq!(deploy(colliding).await, 2000);
        assert_eq!(deploy(colliding).await, 2000);
        assert_eq!(deploy(1000).await, 4000);
        assert_eq!(deploy(5000).await, 5000);

        deploy_0_3(6000, 5007).await;
        assert_eq!(deploy(6000).await, 5007);
    }
}
