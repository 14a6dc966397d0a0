//! Writes back the records that a server has [forgotten](JobServer::MAY_FORGET).

use std::{cmp::Reverse, collections::HashMap, sync::Weak, time::Duration};

use tokio::time::timeout;

use super::server::{Exchange, JobServer};
use crate::{
    boxed::outlined,
    observe::log,
    path::LockPath,
    store::{
        job::{Change, JobOutcome, JobReply, JobRequest, Record},
        queue::{server::LockConnection, shared::Shared},
    },
    sync::Mutex,
};

/// The time limit for connecting, and for each request.
const TIME_LIMIT: Duration = Duration::from_secs(3);

/// The latest record of each job that this process has called.
#[derive(Default)]
pub(super) struct Seen {
    records: Mutex<HashMap<LockPath, Record>>,
    /// The calls of each job, some of which may have ended.
    calls: Mutex<HashMap<LockPath, Vec<Weak<()>>>>,
}

impl Seen {
    /// Remembers what a request knows before it is sent. The outcome of a run is true even if the
    /// server has forgotten the start of that run.
    pub(super) fn on_request(&self, request: &JobRequest) {
        self.add_call(request);

        let mut records = self.records.lock();
        if let Some(Change { from, to }) = request.change
            && let Some(seen) = records.get_mut(&request.path).filter(|seen| seen.encode() == from)
            && let Some(ended) = Record::decode(to).filter(|record| record.outcome != JobOutcome::Started)
        {
            *seen = ended;
        }
    }

    fn add_call(&self, request: &JobRequest) {
        let mut calls = self.calls.lock();
        let calls = calls.entry(request.path.clone()).or_default();
        calls.retain(|call| call.strong_count() > 0 && !call.ptr_eq(&request.call));
        calls.push(request.call.clone());
    }

    /// Returns the records of the jobs that are unfinished or have a call in progress. An operator may
    /// have reset any other job unnoticed, and writing its old success back would skip the rerun.
    fn records_in_use(&self) -> Vec<(LockPath, Record)> {
        let mut calls = self.calls.lock();
        calls.retain(|_, calls| calls.iter().any(|call| call.strong_count() > 0));

        let records = self.records.lock();
        records
            .iter()
            .filter(|(path, record)| record.outcome == JobOutcome::Started || calls.contains_key(*path))
            .map(|(path, record)| (path.clone(), *record))
            .collect()
    }

    pub(super) fn on_reply(&self, path: &LockPath, reply: JobReply) {
        match reply.stored.and_then(Record::decode) {
            Some(record) => self.records.lock().insert(path.clone(), record),
            None => self.records.lock().remove(path),
        };
    }

    /// Returns the change that restores a forgotten record. It leaves a reset or damaged record
    /// alone, and never restores a record from the future, which a call has replaced on purpose.
    ///
    /// Another process may restore an older record first, so check the reply to the change too.
    pub(super) fn repair(&self, path: &LockPath, reply: JobReply) -> Option<Change> {
        let to = self.records.lock().get(path).filter(|seen| seen.started <= reply.now)?.encode();
        match reply.stored {
            None => Some(Change { from: to, to }),
            Some(from) => (from < to && Record::decode(from).is_some()).then_some(Change { from, to }),
        }
    }

    /// Checks the records in use whenever the lock connection has broken or could not be opened again.
    ///
    /// A restarted server grants no locks for most of a session timeout, so the records are back before
    /// another run can start. The driver keeps failing to connect during that time, which also repeats
    /// a check that has failed.
    pub(super) async fn repair_after_disconnects<S: JobServer>(&self, server: &S, shared: &Shared) {
        loop {
            shared.disconnected.notified().await;
            if self.records_in_use().is_empty() {
                continue;
            }

            let Ok(Some(mut connection)) = timeout(TIME_LIMIT, outlined(server.connect_for_repair())).await
            else {
                continue;
            };

            let records = self.repair_all::<S>(&mut connection).await;
            if records > 0 {
                log!(warn: records, "the lock store has lost records of jobs, so zklock has written back the \
                    last ones that this process has seen; check whether a job has run twice");
            }
            connection.disconnect().await;
        }
    }

    /// Stops at the first failure, and returns the number of records that it has written back.
    async fn repair_all<S: JobServer>(&self, connection: &mut S::Connection) -> usize {
        // Running jobs come first, because their standbys are already waiting for the lock.
        let mut records = self.records_in_use();
        records.sort_unstable_by_key(|(_, record)| {
            (record.outcome != JobOutcome::Started, Reverse(record.started))
        });

        let mut repaired = 0;
        for (path, _) in records {
            let mut change = None;
            loop {
                let exchange = Exchange::new(&path, change).send::<S>(connection);
                let Ok(Ok(reply)) = timeout(TIME_LIMIT, exchange).await else {
                    return repaired;
                };
                let Some(repair) = self.repair(&path, reply) else { break };
                change = Some(repair);
            }
            repaired += usize::from(change.is_some());
        }
        repaired
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::background::clock::Tick;

    #[test]
    fn only_an_unfinished_run_is_written_back_after_its_call_has_ended() {
        let seen = Seen::default();
        for (path, outcome) in [("/interrupted", JobOutcome::Started), ("/done", JobOutcome::Succeeded)] {
            let record = Record { started: 1_800_000_000_000, attempt: 1, nonce: 0, outcome };
            seen.records.lock().insert(path.parse().unwrap(), record);
        }

        let paths: Vec<_> = seen.records_in_use().iter().map(|(path, _)| path.to_string()).collect();
        assert_eq!(paths, ["/interrupted"]);
    }

    #[test]
    fn the_late_outcome_of_an_earlier_run_is_not_written_back_over_a_later_run() {
        let path: LockPath = "/job".parse().unwrap();
        let earlier =
            Record { started: 1_800_000_000_000, attempt: 1, nonce: 0, outcome: JobOutcome::Started };
        let later =
            Record { started: earlier.started + 1, attempt: 2, outcome: JobOutcome::Succeeded, ..earlier };
        let reply = |stored| JobReply { stored, now: later.started, sent: Tick::now() };
        let seen = Seen::default();
        seen.on_reply(&path, reply(Some(later.encode())));

        let failed = Record { outcome: JobOutcome::Failed, ..earlier };
        seen.on_request(&JobRequest {
            path: path.clone(),
            change: Some(Change { from: earlier.encode(), to: failed.encode() }),
            wait_until: Tick::NEVER,
            outlasts_queue: true,
            is_holder: true,
            call: Weak::new(),
        });

        // The server had forgotten the record, so it has accepted the late outcome.
        let repair = seen.repair(&path, reply(Some(failed.encode())));
        assert_eq!(repair.map(|change| change.to), Some(later.encode()));
    }
}
