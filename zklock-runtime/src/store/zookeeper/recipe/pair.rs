//! Creates and deletes the two nodes of a contender.

use std::time::Duration;

use uuid::Uuid;
use zookeeper_client as zk;

use super::{line, probe, refusal::refusal};
use crate::{
    background::clock::Tick,
    error::{Error, LostReason},
    kind::Kind,
    path::LockPath,
    store::zookeeper::{
        answer::{self, Setback},
        attempt::Attempt,
        backoff::Backoff,
        names, parents,
        session::Session,
    },
};

/// The nodes of one contender, created in one transaction. Both names contain its uuid, so nobody else ever has them.
///
/// There are two because mutexes (ours, released ones and Curator's) see only lock nodes, and Curator's read-write lock sees
/// only markers.
#[derive(Clone, Debug)]
pub(super) struct Pair {
    pub(super) path: LockPath,
    pub(super) uuid: Uuid,
    /// The path of the lock node, which is named like the contender of a mutex.
    pub(super) lock: String,
    /// The path of the marker, whose name tells the kind.
    pub(super) marker: String,
    pub(super) czxid: i64,
    /// The directory was created with it, and is deleted with it if nobody else has come.
    made_directory: bool,
}

impl Pair {
    /// Creates the nodes, with `data` in the marker. Not cancel-safe. After `SessionOver` they may exist.
    pub(super) async fn create(attempt: &Attempt<'_>, uuid: Uuid, data: &[u8]) -> Result<Self, Setback> {
        let (session, path) = (attempt.session, attempt.path());
        let mut with_directory = false;
        let mut backoff = Backoff::of_request();
        loop {
            session.answers().await?;
            if !attempt.call.outlet.is_open() {
                return Err(Error::Closed.into());
            }
            let (client, sent) = (session.client()?, Tick::now());
            let created = session.answer(Self::send(attempt, &client, uuid, data, with_directory)).await;
            drop(client);
            match created.ok_or(Setback::SessionOver)? {
                Ok(pair) => {
                    session.wrote(sent);
                    return Ok(pair);
                }
                Err(zk::Error::NoNode) if with_directory => {
                    parents::make(session, path, path.as_str()).await?;
                }
                Err(zk::Error::NoNode) => with_directory = true,
                Err(zk::Error::NodeExists) if with_directory => with_directory = false,
                Err(zk::Error::Throttled) => backoff.pause().await,
                Err(error) if answer::kind(&error) == answer::Kind::Refusal => {
                    return Err(not_created(attempt, with_directory, error));
                }
                Err(_) => match Self::find(session, path, uuid).await {
                    Ok(Some(pair)) => return Ok(pair),
                    Ok(None) => backoff.pause().await,
                    Err(Setback::SessionOver) => return Err(Setback::SessionOver),
                    Err(refused) => {
                        // The nodes may exist under names that we cannot learn. Only the end of the session deletes them.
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
        let (path, kind) = (attempt.path(), attempt.call.request.options.kind);
        let acls = attempt.session.config.acl.acls();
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
        writer.add_create(&format!("{path}/{}", line::marker_prefix(uuid, kind)), data, &options)?;
        probe::add(&mut writer, attempt.session, path)?;
        let results = writer.commit().await?;
        let czxid = probe::read(&results)?.mzxid;
        let mut results = results.into_iter().skip(with_directory.into());
        let mut created = || match results.next() {
            Some(zk::MultiWriteResult::Create { path, .. }) => Ok(path),
            _ => Err(zk::Error::RuntimeInconsistent),
        };
        let (lock, marker) = (created()?, created()?);
        Ok(Self { path: path.clone(), uuid, lock, marker, czxid, made_directory: with_directory })
    }

    /// Looks for the nodes of `uuid`. If only one is left, both paths name that one.
    pub(super) async fn find(
        session: &Session,
        path: &LockPath,
        uuid: Uuid,
    ) -> Result<Option<Self>, Setback> {
        let _turn = session.looks.turn(path.as_str()).await;
        let found = session.ask(|client| async move {
            // A write first: this server may not have heard of the create yet.
            session.is_majority(&client).await?;
            let line = line::read(&client.list_children(path.as_str()).await?);
            let entry = line.iter().find(|entry| entry.uuid == uuid).ok_or(zk::Error::NoNode)?;
            let stat = client.check_stat(&format!("{path}/{}", entry.name)).await?;
            Ok(Self::listed(path, entry, stat.ok_or(zk::Error::NoNode)?.czxid))
        });
        match found.await? {
            Ok(pair) => Ok(Some(pair)),
            Err(zk::Error::NoNode) => Ok(None),
            Err(error) => Err(refusal(session, path, "READ", error)),
        }
    }

    pub(super) fn listed(path: &LockPath, entry: &line::Entry, czxid: i64) -> Self {
        Self {
            path: path.clone(),
            uuid: entry.uuid,
            lock: format!("{path}/{}", entry.name),
            marker: format!("{path}/{}", entry.telling_name()),
            czxid,
            made_directory: false,
        }
    }

    /// The number of the lock node.
    pub(super) fn sequence(&self) -> Option<i32> {
        names::sequence(self.lock.rsplit('/').next()?)
    }

    /// Deletes what is left of the nodes, unless the marker has another `version`. Safe to repeat.
    pub(super) async fn delete(&self, client: &zk::Client, version: Option<i32>) -> Result<(), zk::Error> {
        let mut nodes = vec![(&*self.marker, version), (&*self.lock, None)];
        // Only in one transaction with a child of ours: later the path may be somebody's unfair lock.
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

fn not_created(attempt: &Attempt<'_>, with_directory: bool, error: zk::Error) -> Setback {
    let path = attempt.path();
    if error == zk::Error::Unimplemented && matches!(attempt.call.request.options.kind, Kind::Ttl(_)) {
        let reason = format!(
            "lock \"{path}\" has a `ttl`, and the ZooKeeper servers do not allow nodes with a TTL: set \
             `extendedTypesEnabled=true` in the zoo.cfg of all of them"
        );
        return Error::Config { reason }.into();
    }
    if !with_directory {
        return refusal(attempt.session, path, "CREATE or DELETE", error);
    }
    let directory = attempt.full(path.as_str());
    let above = directory.rsplit_once('/').map(|(above, _)| above).filter(|above| !above.is_empty());
    answer::refused(Some(path), "CREATE", above.unwrap_or("/"), error).into()
}
