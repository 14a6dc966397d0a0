//! Reads and writes the records of jobs on the servers of the queue engine.
//!
//! The requests use a second connection, which the first of them opens. A record that another
//! transaction has locked can therefore not delay a heartbeat.

use std::{collections::HashMap, sync::Arc, time::Duration};

use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use super::{
    QueueStore,
    server::{Purpose, Server, TryFuture},
    session::{connecting, convert_error},
    shared::Shared,
};
use crate::{
    background::clock::Tick,
    backoff::Backoff,
    boxed::outlined,
    error::{Cause, Error},
    observe::log,
    path::LockPath,
    store::{
        BoxFuture,
        job::{Change, JobOutcome, JobReply, JobRequest, Record},
    },
};

/// The time limits of successive attempts. The first is short, because a firewall may have dropped
/// the idle connection silently.
const TIME_LIMITS: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(12));

/// The pauses between the attempts of one request.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

/// A server that stores the records of jobs beside its numbers of permits.
pub(crate) trait JobServer: Server {
    /// Whether an ordinary restart of the server can lose acknowledged writes.
    const MAY_FORGET: bool = false;

    /// Applies `change` to the number under `key`, in one round trip. Returns the number that is
    /// stored afterwards, and the server's time in milliseconds since 1970.
    fn exchange(
        connection: &mut Self::Connection,
        key: &str,
        change: Option<Change>,
    ) -> impl TryFuture<(Option<i64>, i64), Self::Error>;

    /// Returns the caller's error if `error` says that the server is not set up for jobs.
    fn missing_setup(_error: &Self::Error) -> Option<Error> {
        None
    }
}

/// Returns the key of a job's record. No lock has such a path, because paths start with `/`.
pub(super) fn key(path: &LockPath) -> String {
    format!("job:{path}")
}

/// One attempt at a request, with the channel for its result.
pub(super) type Attempt = (JobRequest, oneshot::Sender<Result<JobReply, Error>>);

impl QueueStore {
    /// Passes `request` to the [`Worker`] until the server has replied or the wait has ended.
    pub(super) fn request_job(&self, request: JobRequest) -> BoxFuture<Result<JobReply, Error>> {
        let (shared, timers, worker) = (self.shared.clone(), self.timers.clone(), self.jobs.clone());
        let (lease, outage_wait) = (self.lease, self.outage_wait);
        Box::pin(async move {
            let (asked, mut pauses, mut last_cause) = (Tick::now(), PAUSES, None);
            let attempts = async {
                loop {
                    let (sender, reply) = oneshot::channel();
                    worker.send((request.clone(), sender)).map_err(|_| Error::Closed)?;
                    match reply.await.unwrap_or(Err(Error::Closed)) {
                        Err(Error::Unavailable { source, .. }) => last_cause = source,
                        result => return result,
                    }
                    timers.sleep_until(Tick::now() + pauses.next_pause()).await;
                }
            };
            let deadline = || {
                let outage = |wait| (asked + wait).max(shared.lock().last_reply + lease);
                request.wait_until.min(outage_wait.map_or(Tick::NEVER, outage))
            };
            let expiry = async {
                while Tick::now() < deadline() && !shared.is_closed() {
                    timers.sleep_until(deadline()).await;
                }
            };
            tokio::select! {
                biased;
                result = attempts => return result,
                () = expiry => {}
            }
            let source = last_cause.map(Cause::while_reconnecting);
            Err(Error::Unavailable { servers: shared.server.clone(), waited: asked.elapsed(), source })
        })
    }
}

/// The background task that owns the second connection.
pub(super) struct Worker<S: JobServer> {
    server: Arc<S>,
    shared: Arc<Shared>,
    session_timeout: Duration,
    /// The idle connection, and the driver's count of reconnects at the time when it was opened.
    connection: Option<(S::Connection, u64)>,
    /// The latest record of each job, if the server [may forget](JobServer::MAY_FORGET) it.
    seen: HashMap<LockPath, Record>,
}

impl<S: JobServer> Worker<S> {
    pub(super) fn new(server: Arc<S>, shared: Arc<Shared>, session_timeout: Duration) -> Self {
        Self { server, shared, session_timeout, connection: None, seen: HashMap::new() }
    }

    /// Serves `attempts` until the sender of `stop` is dropped.
    pub(super) async fn run(
        mut self,
        attempts: mpsc::UnboundedReceiver<Attempt>,
        stop: oneshot::Receiver<()>,
    ) {
        tokio::select! {
            () = self.serve(attempts) => {}
            _ = stop => {}
        }
        if let Some((connection, _)) = self.connection {
            S::disconnect(connection).await;
        }
    }

    async fn serve(&mut self, mut attempts: mpsc::UnboundedReceiver<Attempt>) {
        let mut limits = TIME_LIMITS;
        while let Some((request, reply)) = attempts.recv().await {
            if reply.is_closed() {
                continue;
            }
            let limit = limits.next_pause();
            let result = timeout(limit, outlined(self.attempt(&request))).await;
            if result.is_ok() {
                limits = TIME_LIMITS;
            }
            let _ = reply.send(result.unwrap_or_else(|_| Err(self.shared.unavailable(limit))));
        }
    }

    /// Sends `request` once. The connection is kept only after a success.
    async fn attempt(&mut self, request: &JobRequest) -> Result<JobReply, Error> {
        let JobRequest { path, change, .. } = request;
        if S::MAY_FORGET {
            self.remember_outcome(path, *change);
        }
        // After a failover, the old server may still reply. The driver notices that and reconnects,
        // and the records must follow the locks to the new server.
        let reconnects = self.shared.lock().reconnects;
        let mut connection = match self.connection.take() {
            Some((connection, opened_at)) if opened_at == reconnects => connection,
            _ => outlined(self.server.connect(connecting(Purpose::Call, self.session_timeout))).await?.0,
        };
        let mut reply = exchange(&*self.server, &mut connection, path, *change).await?;
        if S::MAY_FORGET {
            if let Some(repair) = self.repair(path, reply) {
                log!(warn: %path, "the lock store has lost the record of this job, so zklock writes back the \
                    last one that this process has seen; check whether the job has run twice");
                reply = exchange(&*self.server, &mut connection, path, Some(repair)).await?;
            }
            match reply.stored.and_then(Record::decode) {
                Some(record) => self.seen.insert(path.clone(), record),
                None => self.seen.remove(path),
            };
        }
        self.connection = Some((connection, reconnects));
        Ok(reply)
    }

    /// Remembers the outcome of a run before it is sent, because the outcome is true even if the
    /// server has forgotten the start of that run.
    fn remember_outcome(&mut self, path: &LockPath, change: Option<Change>) {
        if let (Some(Change { from, to }), Some(seen)) = (change, self.seen.get_mut(path))
            && seen.encode() == from
            && let Some(ended) = Record::decode(to).filter(|record| record.outcome != JobOutcome::Started)
        {
            *seen = ended;
        }
    }

    /// Returns the change that restores a forgotten record. It leaves a reset or damaged record
    /// alone, and never restores a record from the future, which a call has replaced on purpose.
    fn repair(&self, path: &LockPath, reply: JobReply) -> Option<Change> {
        let to = self.seen.get(path).filter(|seen| seen.started <= reply.now)?.encode();
        match reply.stored {
            None => Some(Change { from: to, to }),
            Some(from) => (from < to && Record::decode(from).is_some()).then_some(Change { from, to }),
        }
    }
}

/// Makes one round trip. Every error that a later attempt may avoid becomes `Unavailable`.
async fn exchange<S: JobServer>(
    server: &S,
    connection: &mut S::Connection,
    path: &LockPath,
    change: Option<Change>,
) -> Result<JobReply, Error> {
    let sent = Tick::now();
    match S::exchange(connection, &key(path), change).await {
        Ok((stored, now)) => Ok(JobReply { stored, now, sent }),
        Err(error) if S::is_transient(&error) || S::is_full(&error) => {
            Err(Error::unavailable(server.address(), Duration::ZERO, Cause::answered(error)))
        }
        Err(error) => Err(S::missing_setup(&error).unwrap_or_else(|| convert_error(error, server))),
    }
}
