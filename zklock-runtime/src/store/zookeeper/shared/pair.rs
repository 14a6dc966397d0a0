//! Creates and deletes the two nodes that represent one holder or waiter.

use std::time::Duration;

use uuid::Uuid;
use zookeeper_client as zk;

use super::{entries, probe};
use crate::{
    background::clock::Tick,
    boxed::outlined,
    error::{Error, LostReason},
    kind::Kind,
    path::LockPath,
    store::zookeeper::{
        REQUEST_BACKOFF,
        call::attempt::Attempt,
        errors::{self, AttemptError},
        nodes::{names, parents},
        session::Session,
    },
};

/// The two nodes of one holder or waiter, created in one transaction. Both names contain the
/// caller's UUID, so no other client ever reuses them.
///
/// Two nodes are needed because other clients recognize different names. Mutexes (ours and
/// Curator's) see only the `lock` node, and Curator's read-write lock sees only the `marker` node.
#[derive(Clone, Debug)]
pub(crate) struct Pair {
    pub(crate) path: LockPath,
    pub(crate) uuid: Uuid,
    /// The path of the node that mutexes recognize. It is named like a node in the queue of a fair
    /// lock.
    pub(crate) lock: String,
    /// The path of the marker, whose name shows the kind of lock.
    pub(crate) marker: String,
    pub(crate) czxid: i64,
    /// The directory was created together with these nodes, and is deleted with them if it is
    /// otherwise empty.
    made_directory: bool,
}

impl Pair {
    /// Creates both nodes, with `data` in the marker. This is not cancel-safe. The nodes may exist
    /// even if it returns `SessionOver`.
    pub(crate) async fn create(attempt: &Attempt<'_>, uuid: Uuid, data: &[u8]) -> Result<Self, AttemptError> {
        let session = attempt.session;
        let path = attempt.path();
        let mut with_directory = false;
        let mut backoff = REQUEST_BACKOFF;

        loop {
            session.answers().await?;
            if !attempt.call.reply.is_open() {
                return Err(Error::closed().into());
            }

            let client = session.connected_client().await?;
            let sent = Tick::now();
            let created = session.answer(Self::send(attempt, &client, uuid, data, with_directory)).await;
            drop(client);

            match created.ok_or(AttemptError::SessionOver)? {
                Ok(pair) => {
                    session.wrote(sent);
                    return Ok(pair);
                }
                Err(zk::Error::NoNode) if with_directory => {
                    outlined(parents::make(session, path, path.as_str())).await?;
                }
                Err(zk::Error::NoNode) => with_directory = true,
                Err(zk::Error::NodeExists) if with_directory => with_directory = false,
                Err(zk::Error::Throttled) => backoff.pause().await,
                Err(error) if errors::kind(&error) == errors::ErrorClass::Refusal => {
                    return Err(not_created(attempt, with_directory, error));
                }
                Err(_) => match Self::find(session, path, uuid).await {
                    Ok(Some(pair)) => return Ok(pair),
                    Ok(None) => backoff.pause().await,
                    Err(AttemptError::SessionOver) => return Err(AttemptError::SessionOver),
                    Err(refused) => {
                        // The nodes may exist under names that we cannot learn. Only ending the
                        // session deletes them.
                        session.end(LostReason::SessionExpired);
                        return Err(refused);
                    }
                },
            }
        }
    }

    async fn send(
        attempt: &Attempt<'_>,
        client: &zk::Client,
        uuid: Uuid,
        data: &[u8],
        with_directory: bool,
    ) -> Result<Self, zk::Error> {
        let path = attempt.path();
        let kind = attempt.call.request.options.kind;
        let acls = attempt.session.acl.acls();
        let options = match kind {
            Kind::Ttl(millis) => zk::CreateMode::PersistentSequential
                .with_acls(acls)
                .with_ttl(Duration::from_millis(millis.into())),
            _ => zk::CreateMode::EphemeralSequential.with_acls(acls),
        };

        let mut writer = client.new_multi_writer();
        if with_directory {
            writer.add_create(path.as_str(), b"", &zk::CreateMode::Container.with_acls(acls))?;
        }
        writer.add_create(&names::prefix_in(path.as_str(), uuid), &attempt.tag(uuid), &options)?;
        writer.add_create(&format!("{path}/{}", entries::marker_prefix(uuid, kind)), data, &options)?;
        probe::add(&mut writer, attempt.session, path)?;

        let results = writer.commit().await?;
        let czxid = probe::read(&results)?.mzxid;

        let mut results = results.into_iter().skip(with_directory.into());
        let mut created = || match results.next() {
            Some(zk::MultiWriteResult::Create { path, .. }) => Ok(path),
            _ => Err(zk::Error::RuntimeInconsistent),
        };
        let lock = created()?;
        let marker = created()?;
        Ok(Self { path: path.clone(), uuid, lock, marker, czxid, made_directory: with_directory })
    }

    /// Searches the lock's directory for the two nodes whose names contain `uuid`. If only one node
    /// is left, both paths in the result point to it.
    pub(crate) async fn find(
        session: &Session,
        path: &LockPath,
        uuid: Uuid,
    ) -> Result<Option<Self>, AttemptError> {
        let _turn = session.read_limiter.turn(path.as_str()).await;
        let found = session.ask(|client| async move {
            // Commit a write first, because our current server may not have seen the create yet.
            session.check_quorum(&client).await?;

            let line = entries::read(&client.list_children(path.as_str()).await?);
            let entry = line.iter().find(|entry| entry.uuid == uuid).ok_or(zk::Error::NoNode)?;
            let stat = client.check_stat(&format!("{path}/{}", entry.name)).await?;
            Ok(Self::listed(path, entry, stat.ok_or(zk::Error::NoNode)?.czxid))
        });

        session.found(path, "READ", found.await?)
    }

    pub(crate) fn listed(path: &LockPath, entry: &entries::Entry, czxid: i64) -> Self {
        Self {
            path: path.clone(),
            uuid: entry.uuid,
            lock: format!("{path}/{}", entry.name),
            marker: format!("{path}/{}", entry.telling_name()),
            czxid,
            made_directory: false,
        }
    }

    /// Returns the sequence number of the lock node.
    pub(crate) fn sequence(&self) -> Option<i32> {
        names::sequence(self.lock.rsplit('/').next()?)
    }

    /// Deletes whichever of the two nodes still exist, so it is safe to call again. If `version` is
    /// given, the marker node must have that version, or the delete fails.
    pub(crate) async fn delete(&self, client: &zk::Client, version: Option<i32>) -> Result<(), zk::Error> {
        let mut nodes = vec![(&*self.marker, version), (&*self.lock, None)];
        // Delete the directory only in the same multi request as one of our nodes. That node proves
        // that the directory is still ours. Once our nodes are gone, the path may be another
        // client's unfair lock.
        let mut with_directory = self.made_directory;

        while !nodes.is_empty() {
            let mut writer = client.new_multi_writer();
            for &(node, version) in &nodes {
                writer.add_delete(node, version)?;
            }
            if with_directory {
                writer.add_delete(self.path.as_str(), None)?;
            }

            match writer.commit().await {
                Ok(_) => break,
                Err(zk::MultiWriteError::OperationFailed { index, .. }) if index >= nodes.len() => {
                    with_directory = false;
                }
                Err(zk::MultiWriteError::OperationFailed { index, source: zk::Error::NoNode }) => {
                    nodes.remove(index);
                }
                Err(error) => return Err(error.into()),
            }
        }

        Ok(())
    }
}

fn not_created(attempt: &Attempt<'_>, with_directory: bool, error: zk::Error) -> AttemptError {
    let path = attempt.path();
    if error == zk::Error::Unimplemented && matches!(attempt.call.request.options.kind, Kind::Ttl(_)) {
        let reason = format!(
            "lock \"{path}\" has a `ttl`, and the ZooKeeper servers do not allow nodes with a TTL: set \
             `extendedTypesEnabled=true` in the zoo.cfg of all of them"
        );
        return Error::config(reason).into();
    }
    if !with_directory {
        return attempt.refusal("CREATE or DELETE", error);
    }
    errors::refused(Some(path), "CREATE", errors::parent(&attempt.session.full(path.as_str())), error).into()
}
