//! What the marker of a lock with a TTL holds, and how long each state lasts.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use zookeeper_client as zk;

use super::super::{line::Entry, pair::Pair, probe, refusal::refusal};
use crate::{
    path::LockPath,
    store::zookeeper::{answer::Setback, session::Session},
};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) state: State,
    /// The id of the one acquire or resume that may write and delete the nodes.
    pub(super) owner: String,
    /// How often the lock was resumed: the last part of its fencing token.
    pub(super) resumed: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    #[default]
    Waiting,
    Held,
    Detached,
}

impl Record {
    pub(super) fn read(data: &[u8]) -> Option<Self> {
        serde_json::from_slice(data).ok()
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        // Texts and numbers always serialize.
        serde_json::to_vec(self).unwrap_or_default()
    }
}

/// The periods that follow from a TTL, each counted from the last renewal. All processes must agree on them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Periods {
    /// The owner renews.
    pub(super) renew: Duration,
    /// The guard stops holding, by its own clock.
    pub(super) guard: Duration,
    /// The owner counts as dead, by the server's clock: a holder may be resumed, a waiter removed.
    pub(super) abandoned: Duration,
    /// The lock ends, by the server's clock.
    pub(super) ttl: Duration,
}

impl Periods {
    pub(super) fn of(millis: u32) -> Self {
        let ttl = Duration::from_millis(millis.into());
        // With a TTL of hours, a restarted process should not wait for hours to resume.
        let base = ttl.min(Duration::from_secs(30));
        Self { renew: base / 10, guard: base / 2, abandoned: base * 2 / 3, ttl }
    }
}

/// A marker as the server has it.
pub(super) struct Seen {
    /// `None` if it holds something else.
    pub(super) record: Option<Record>,
    pub(super) stat: zk::Stat,
    /// The time since the last renewal, by the server's clock.
    pub(super) age: Duration,
}

impl Seen {
    /// `None` if the marker is gone.
    pub(super) async fn of(
        session: &Session,
        path: &LockPath,
        marker: &str,
    ) -> Result<Option<Self>, Setback> {
        let seen = session.ask(|client| async move {
            let mut writer = client.new_multi_writer();
            probe::add(&mut writer, session, path)?;
            let now = probe::read(&writer.commit().await?)?.mtime;
            let (data, stat) = client.get_data(marker).await?;
            let age = Duration::from_millis(now.saturating_sub(stat.mtime).try_into().unwrap_or(0));
            Ok(Self { record: Record::read(&data), stat, age })
        });
        match seen.await? {
            Ok(seen) => Ok(Some(seen)),
            Err(zk::Error::NoNode) => Ok(None),
            Err(error) => Err(refusal(session, path, "CREATE, DELETE or READ", error)),
        }
    }
}

/// Deletes another contender if its time is over. Returns the time that it has left, or `None` to have the line listed again.
pub(in super::super) async fn expire(
    session: &Session,
    path: &LockPath,
    entry: &Entry,
    millis: u32,
) -> Result<Option<Duration>, Setback> {
    let marker = format!("{path}/{}", entry.telling_name());
    let Some(Seen { record, stat, age }) = Seen::of(session, path, &marker).await? else { return Ok(None) };
    let periods = Periods::of(millis);
    let is_waiting = record.is_some_and(|record| record.state == State::Waiting);
    let left = if is_waiting { periods.abandoned } else { periods.ttl }.saturating_sub(age);
    if !left.is_zero() {
        return Ok(Some(left));
    }
    let pair = &Pair::listed(path, entry, stat.czxid);
    // The version protects a contender that was renewed or resumed since we looked.
    match session.ask(|client| async move { pair.delete(&client, Some(stat.version)).await }).await? {
        Ok(()) | Err(zk::Error::BadVersion) => Ok(None),
        Err(error) => Err(refusal(session, path, "DELETE", error)),
    }
}
