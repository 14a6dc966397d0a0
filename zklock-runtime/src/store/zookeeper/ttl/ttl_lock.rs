//! Renews, detaches and deletes TTL nodes, using whichever session is current.

use std::sync::Arc;

use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use zookeeper_client as zk;

use super::record::{Periods, Record, State};
use crate::{
    background::clock::Tick,
    boxed::boxed,
    error::{Cause, Error, LostReason},
    hold::Done,
    observe::log,
    options::LockOptions,
    store::zookeeper::{
        call::common::Common, nodes::tag::Tag, session::heartbeats::without_slack, shared::pair::Pair,
    },
};

/// Owns the nodes of a TTL lock. Dropping it deletes or detaches them in the background.
pub(super) struct TtlLock {
    pub(super) nodes: Nodes,
    pub(super) ending: Ending,
}

/// What to do when a [`TtlLock`] is dropped.
#[derive(Debug, Default)]
pub(super) struct Ending {
    pub(super) detach: bool,
    pub(super) done: Option<Done>,
    /// Counts the release as pending from its start, so that `Locks::flush` cannot miss it.
    pub(super) pending: Option<watch::Receiver<()>>,
}

impl Drop for TtlLock {
    fn drop(&mut self) {
        let mut nodes = self.nodes.clone();
        let Ending { detach, done, pending } = std::mem::take(&mut self.ending);
        let common = &self.nodes.common;
        let pending = pending.unwrap_or_else(|| common.recipe.deletes.subscribe());
        let patience = common.config.session_timeout;

        common.tasks.spawn(async move {
            let servers = nodes.common.config.address.servers();
            let path = nodes.pair.path.clone();
            let expires = nodes.expires;
            let ended = timeout(nodes.periods.ttl, nodes.end(detach));
            tokio::pin!(ended);

            // Let the caller's `release` return after one session timeout, so that a long outage
            // does not block it. The request continues in the background.
            match (timeout(patience, &mut ended).await, done) {
                (Ok(Ok(Ok(false)) | Err(_)), Some(done)) if detach => {
                    // Only a failure before the expiry proves that another client took the nodes.
                    let reason =
                        if Tick::now() < expires { LostReason::NodeGone } else { LostReason::Expired };
                    done.failed(Error::lost(path, reason));
                }
                (Ok(Ok(Err(error))), Some(done)) if !detach => done.failed(error),
                (Ok(_), _) => {}
                (Err(_), done) => {
                    match done {
                        Some(done) if !detach => {
                            let cause = Cause::new(UNCONFIRMED_RELEASE);
                            done.failed(Error::unavailable(servers, patience, cause));
                        }
                        // Dropping `done` lets the caller return before the wait below.
                        _ => drop(done),
                    }
                    let _ = ended.await;
                }
            }

            drop(pending);
        });
    }
}

const UNCONFIRMED_RELEASE: &str = "the release of a lock with a `ttl` was not confirmed; zklock keeps trying, but if \
     this process exits first, the lock stays taken until its TTL expires";

/// The two nodes of a TTL lock, as their owner knows them. Every write is conditional on the
/// version of the `marker` node, so it fails if another process has taken the lock over.
#[derive(Clone)]
pub(super) struct Nodes {
    pub(super) common: Arc<Common>,
    pub(super) pair: Pair,
    pub(super) periods: Periods,
    pub(super) record: Record,
    pub(super) options: LockOptions,
    pub(super) version: i32,
    /// The earliest time at which the server may consider the nodes expired.
    pub(super) expires: Tick,
    /// Makes `close` wait until these nodes are deleted or detached.
    pub(super) _open: watch::Receiver<()>,
}

impl Nodes {
    /// Keeps renewing a waiter's nodes. Returns when they are lost. Cancel-safe.
    pub(super) async fn keep_waiting(&mut self) -> Result<(), Error> {
        loop {
            sleep(self.periods.renew).await;
            if !self.renew(State::Waiting).await? {
                return Ok(());
            }
        }
    }

    /// Writes `state` and restarts the TTL. Returns `false` if the nodes are gone, have expired or
    /// have another owner. Cancel-safe.
    pub(super) async fn renew(&mut self, state: State) -> Result<bool, Error> {
        let sent = Tick::now();
        // The server first collects expired nodes, and later deletes them without checking again. A
        // late renewal could therefore succeed on a node that is about to be deleted. Count the
        // renewal only if its reply arrived before the nodes could have expired.
        let is_renewed =
            sent < self.expires && boxed(self.write(Some(state))).await? && Tick::now() < self.expires;
        if is_renewed {
            self.expires = sent + without_slack(self.periods.ttl, self.periods.ttl);
        }
        Ok(is_renewed)
    }

    /// Deletes the lock's nodes, or with `detach` leaves them on the server for another process to
    /// resume. Returns whether the nodes were left on the server, as far as we know. An error is
    /// returned only for a failed delete.
    async fn end(&mut self, detach: bool) -> Result<bool, Error> {
        let is_kept = if detach { self.renew(State::Detached).await } else { Ok(false) };
        let stays = !matches!(is_kept, Ok(false));
        let ended = if stays { is_kept } else { boxed(self.write(None)).await };
        if let Err(error) = &ended {
            log!(warn: path = %self.pair.path, %error, "cannot release or detach the lock; the lock stays \
                taken until its TTL expires");
        }
        if detach { Ok(stays) } else { ended.map(|_| false) }
    }

    /// Writes `state`, or deletes the nodes for `None`. Returns `false` if we no longer own them.
    async fn write(&mut self, state: Option<State>) -> Result<bool, Error> {
        let this = &*self;
        let written = this.common.on_any_session(|session| async move {
            let written =
                session.ask(|client| async move { this.write_as_owner(&client, state).await }).await?;
            session.found(&this.pair.path, "WRITE or DELETE", written).map(Option::flatten)
        });
        let Some(version) = written.await? else { return Ok(false) };
        self.version = version;
        Ok(true)
    }

    /// Writes `state` or deletes the nodes. Returns the marker's new version, or `None` if the lock
    /// has another owner.
    async fn write_as_owner(
        &self,
        client: &zk::Client,
        state: Option<State>,
    ) -> Result<Option<i32>, zk::Error> {
        let mut version = self.version;
        loop {
            let written = match state {
                Some(state) => self.set(client, state, version).await,
                None => self.pair.delete(client, Some(version)).await,
            };
            if written != Err(zk::Error::BadVersion) {
                return written.map(|()| Some(version.wrapping_add(1)));
            }

            // The version differs either because the reply to one of our writes was lost, or
            // because another process resumed the lock. The owner field shows which.
            client.sync(&self.pair.marker).await?;
            let (data, stat) = client.get_data(&self.pair.marker).await?;
            if Record::read(&data).is_none_or(|record| record.owner != self.record.owner) {
                return Ok(None);
            }
            version = stat.version;
        }
    }

    async fn set(&self, client: &zk::Client, state: State, version: i32) -> Result<(), zk::Error> {
        let tag = Tag::new(&self.common.config.identity, &self.options, self.pair.uuid);
        let mut writer = client.new_multi_writer();
        writer.add_set_data(
            &self.pair.marker,
            &Record { state, ..self.record.clone() }.to_bytes(),
            Some(version),
        )?;
        writer.add_set_data(&self.pair.lock, &tag.to_bytes(), None)?;
        writer.commit().await?;
        Ok(())
    }
}
