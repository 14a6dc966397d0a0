//! Stores the record of a job in a persistent child of the job's path.

use std::{sync::Arc, time::Duration};

use tokio::{sync::Semaphore, time::sleep};
use zookeeper_client as zk;

use super::{errors::AttemptError, nodes::parents, session::Session, shared::probe};
use crate::{
    background::clock::Tick,
    boxed::boxed,
    path::LockPath,
    store::job::{Change, JobReply, JobRequest, parse},
    sync::Mutex,
};

/// The name of the child. Curator takes every child for a contender, and sorts this one last.
///
/// The child is persistent, so neither the job's path nor an ancestor can have an unfair lock until an operator
/// deletes it.
pub(super) const NODE: &str = "_c_job";

/// The number of requests for records that may be in flight. Heartbeats share their connection, and
/// the server replies in order.
const MAX_IN_FLIGHT: usize = 16;

/// The queue of this process's requests for records.
pub(super) struct Requests {
    in_flight: Semaphore,
    /// Limits the calls without a lock that wait for `in_flight`, so that few are ahead of a holder.
    without_lock: Semaphore,
    last_reply: Mutex<Tick>,
}

impl Requests {
    pub(super) fn new() -> Self {
        Self {
            in_flight: Semaphore::new(MAX_IN_FLIGHT),
            without_lock: Semaphore::new(MAX_IN_FLIGHT),
            last_reply: Mutex::new(Tick::now()),
        }
    }

    /// Sends `request` when its turn has come.
    pub(super) async fn send(
        &self,
        session: &Arc<Session>,
        request: &JobRequest,
    ) -> Result<JobReply, AttemptError> {
        let _admitted = if request.is_holder { None } else { Some(self.without_lock.acquire().await) };
        let _turn = self.in_flight.acquire().await;

        // The box keeps the futures of thousands of waiting requests small.
        let reply = boxed(exchange(session, &request.path, request.change)).await?;
        *self.last_reply.lock() = Tick::now();
        Ok(reply)
    }

    /// Returns when a request that is made now must give up. `outage` limits its wait for a silent server.
    pub(super) async fn expiry(self: Arc<Self>, request: JobRequest, outage: Option<Duration>) {
        let asked = Tick::now();
        loop {
            let last_reply = *self.last_reply.lock();
            let silent_since = if request.outlasts_queue { asked.max(last_reply) } else { asked };
            let outage_end = outage.map_or(Tick::NEVER, |outage| silent_since + outage);
            let deadline = request.deadline(last_reply).min(outage_end);
            if deadline <= Tick::now() {
                return;
            }
            sleep(deadline.remaining()).await;
        }
    }
}

/// Applies `change`, and returns the record with the ensemble's time.
async fn exchange(
    session: &Arc<Session>,
    path: &LockPath,
    change: Option<Change>,
) -> Result<JobReply, AttemptError> {
    let node = &format!("{path}/{NODE}");
    loop {
        let (reply, version) = read(session, path, node).await?;
        let Some(change) = change.filter(|change| change.applies_to(reply.stored)) else { return Ok(reply) };

        let data = &change.to.to_string().into_bytes();
        let written = session.ask(|client| async move {
            if version.is_some() {
                return client.set_data(node, data, version).await.map(drop);
            }
            let options = zk::CreateMode::Persistent.with_acls(session.acl.acls());
            client.create(node, data, &options).await.map(drop)
        });

        match written.await? {
            Ok(()) => return Ok(JobReply { stored: Some(change.to), ..reply }),
            // The node has changed, possibly through this very write if its first reply was lost.
            Err(zk::Error::BadVersion | zk::Error::NodeExists | zk::Error::NoNode) => {}
            Err(error) => return Err(session.refusal(path, "WRITE", node, error)),
        }
    }
}

/// Returns the record, and the version of its node if that exists.
///
/// Only a write reveals the ensemble's time. The write also makes a follower catch up with the
/// leader before it serves the read, which is sent right behind the write.
async fn read(
    session: &Arc<Session>,
    path: &LockPath,
    node: &str,
) -> Result<(JobReply, Option<i32>), AttemptError> {
    loop {
        let replies = session.ask(|client| async move {
            let sent = Tick::now();
            let mut writer = client.new_multi_writer();
            probe::add(&mut writer, session, path)?;
            let probed = writer.commit();
            let found = client.get_data(node);

            let now = probe::read(&probed.await?)?.mtime;
            let (stored, version) = match found.await {
                Ok((data, stat)) => (Some(parse(&data)), Some(stat.version)),
                Err(zk::Error::NoNode) => (None, None),
                Err(error @ zk::Error::NoAuth) => return Ok(Err(session.refusal(path, "READ", node, error))),
                Err(error) => return Err(error),
            };
            Ok(Ok((JobReply { stored, now, sent }, version)))
        });

        match replies.await? {
            Ok(result) => return result,
            Err(zk::Error::NoNode) => parents::make_directory(session, path, path.as_str()).await?,
            Err(error) => return Err(session.refusal(path, "CREATE or DELETE", path.as_str(), error)),
        }
    }
}
