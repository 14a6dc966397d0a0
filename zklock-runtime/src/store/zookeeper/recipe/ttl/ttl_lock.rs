//! Renews, detaches and deletes nodes with a TTL, on whichever session the process has.

use std::sync::Arc;

use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::warn;
use zookeeper_client as zk;

use super::{
    super::{pair::Pair, refusal::refusal},
    record::{Periods, Record, State},
};
use crate::{
    background::clock::Tick,
    error::Error,
    hold::Done,
    observe::tell,
    options::LockOptions,
    store::zookeeper::{heard::without_slack, home::Home, tag::Tag},
};

/// Owns the nodes. Dropping it deletes or detaches them in the background.
pub(super) struct TtlLock {
    pub(super) nodes: Nodes,
    pub(super) ending: Ending,
}

/// What happens when a lease is dropped.
#[derive(Debug, Default)]
pub(super) struct Ending {
    pub(super) detach: bool,
    pub(super) done: Option<Done>,
}

impl Drop for TtlLock {
    fn drop(&mut self) {
        let (mut nodes, Ending { detach, done }) = (self.nodes.clone(), std::mem::take(&mut self.ending));
        let home = &self.nodes.home;
        let (pending, patience) = (home.recipe.deletes.subscribe(), home.config.session_timeout);
        home.tasks.spawn(async move {
            let ended = timeout(nodes.periods.ttl, nodes.end(detach));
            tokio::pin!(ended);
            // The caller of `release` does not wait out a long outage. The attempt goes on without it.
            match (timeout(patience, &mut ended).await, done) {
                (Ok(Ok(false) | Err(_)), Some(done)) if detach => done.not_detached(),
                (Ok(_), _) => {}
                (Err(_), done) => {
                    drop(done);
                    let _ = ended.await;
                }
            }
            drop(pending);
        });
    }
}

/// The nodes as their owner knows them. Every write checks the marker's version, so none touches a later owner's lock.
#[derive(Clone)]
pub(super) struct Nodes {
    pub(super) home: Arc<Home>,
    pub(super) pair: Pair,
    pub(super) periods: Periods,
    pub(super) record: Record,
    pub(super) options: LockOptions,
    pub(super) version: i32,
    /// The earliest time at which the server may find them expired.
    pub(super) expires: Tick,
    /// Makes `close` wait.
    pub(super) _open: watch::Receiver<()>,
}

impl Nodes {
    /// Keeps a waiter's nodes alive. Resolves when they are lost. Cancel-safe.
    pub(super) async fn keep_waiting(&mut self) -> Result<(), Error> {
        loop {
            sleep(self.periods.renew).await;
            if !self.renew(State::Waiting).await? {
                return Ok(());
            }
        }
    }

    /// Writes `state` and restarts the TTL. False if the nodes are gone, expired or another owner's. Cancel-safe.
    pub(super) async fn renew(&mut self, state: State) -> Result<bool, Error> {
        let sent = Tick::now();
        // The server's sweep first collects expired nodes, then deletes them without another look. So a renewal counts only if
        // it is answered before they can have expired.
        let is_renewed = sent < self.expires && self.write(Some(state)).await? && Tick::now() < self.expires;
        if is_renewed {
            self.expires = sent + without_slack(self.periods.ttl, self.periods.ttl);
        }
        Ok(is_renewed)
    }

    /// Whether the nodes stay, as far as is known.
    async fn end(&mut self, detach: bool) -> bool {
        let is_kept = if detach { self.renew(State::Detached).await } else { Ok(false) };
        let stays = !matches!(is_kept, Ok(false));
        let ended = if stays { is_kept } else { self.write(None).await };
        if let Err(error) = ended {
            tell(
                || warn!(target: "zklock", path = %self.pair.path, %error, "the lock stays taken until its TTL is over"),
            );
        }
        stays
    }

    /// Writes the state, or deletes the nodes for `None`. False if they are not ours any more.
    async fn write(&mut self, state: Option<State>) -> Result<bool, Error> {
        let this = &*self;
        let written = this.home.on_any_session(|session| async move {
            match session.ask(|client| async move { this.write_as_owner(&client, state).await }).await? {
                Ok(version) => Ok(version),
                Err(zk::Error::NoNode) => Ok(None),
                Err(error) => Err(refusal(&session, &this.pair.path, "WRITE or DELETE", error)),
            }
        });
        let Some(version) = written.await? else { return Ok(false) };
        self.version = version;
        Ok(true)
    }

    /// Returns the marker's new version, or `None` if it has another owner.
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
            // Either the answer to a write of ours was lost, or somebody has resumed the lock.
            client.sync(&self.pair.marker).await?;
            let (data, stat) = client.get_data(&self.pair.marker).await?;
            if Record::read(&data).is_none_or(|record| record.owner != self.record.owner) {
                return Ok(None);
            }
            version = stat.version;
        }
    }

    async fn set(&self, client: &zk::Client, state: State, version: i32) -> Result<(), zk::Error> {
        let tag = Tag::new(&self.home.config.identity, &self.options, self.pair.uuid);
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
