//! Stores the record of a job in a persistent child of the job's path.

use std::sync::Arc;

use zookeeper_client as zk;

use super::{
    errors::{AttemptError, refused},
    nodes::parents,
    session::Session,
    shared::{probe, refusal::refusal},
};
use crate::{
    background::clock::Tick,
    path::LockPath,
    store::job::{Change, JobReply, parse},
};

/// The name of the child. Curator takes every child for a contender, and sorts this one last.
pub(super) const NODE: &str = "_c_job";

/// The number of requests for records that may be in flight. Heartbeats share their connection, and
/// the server replies in order.
pub(super) const MAX_IN_FLIGHT: usize = 16;

/// Applies `change`, and returns the record with the ensemble's time.
pub(super) async fn exchange(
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
            let options = zk::CreateMode::Persistent.with_acls(session.config.acl.acls());
            client.create(node, data, &options).await.map(drop)
        });
        match written.await? {
            Ok(()) => return Ok(JobReply { stored: Some(change.to), ..reply }),
            // The node has changed, possibly through this very write if its first reply was lost.
            Err(zk::Error::BadVersion | zk::Error::NodeExists | zk::Error::NoNode) => {}
            Err(error) => return Err(record_refusal(session, path, "WRITE", error)),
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
            let (probed, found) = (writer.commit(), client.get_data(node));
            let now = probe::read(&probed.await?)?.mtime;
            let (stored, version) = match found.await {
                Ok((data, stat)) => (Some(parse(&data)), Some(stat.version)),
                Err(zk::Error::NoNode) => (None, None),
                Err(error @ zk::Error::NoAuth) => {
                    return Ok(Err(record_refusal(session, path, "READ", error)));
                }
                Err(error) => return Err(error),
            };
            Ok(Ok((JobReply { stored, now, sent }, version)))
        });
        match replies.await? {
            Ok(result) => return result,
            Err(zk::Error::NoNode) => parents::make_directory(session, path, path.as_str()).await?,
            Err(error) => return Err(refusal(session, path, "CREATE or DELETE", error)),
        }
    }
}

fn record_refusal(session: &Session, path: &LockPath, right: &str, error: zk::Error) -> AttemptError {
    let node = format!("{}{path}/{NODE}", session.config.address.chroot());
    refused(Some(path), right, &node, error).into()
}
