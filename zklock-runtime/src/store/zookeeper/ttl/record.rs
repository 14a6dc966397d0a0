//! The data in the marker of a TTL lock, and how long each state lasts.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use zookeeper_client as zk;

use crate::{
    path::LockPath,
    store::zookeeper::{
        errors::AttemptError,
        session::Session,
        shared::{entries::Entry, pair::Pair, probe},
    },
};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) state: State,
    /// The id of the acquire or resume that owns the nodes. Only that owner may renew or release
    /// them.
    pub(super) owner: String,
    /// The number of times that the lock was resumed. This is the last part of its fencing token.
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
        // Serializing strings and numbers cannot fail.
        serde_json::to_vec(self).unwrap_or_default()
    }
}

/// The periods that derive from a TTL, each counted from the last renewal. All processes must
/// compute the same values.
#[derive(Clone, Copy, Debug)]
pub(super) struct Periods {
    /// The time after which the owner renews the lock.
    pub(super) renew: Duration,
    /// The time after which the guard reports the lock as lost, by its own clock.
    pub(super) guard: Duration,
    /// The time after which the owner counts as dead, by the server's clock. If the owner held the
    /// lock, another process may then resume it. If the owner was only waiting, its nodes may be
    /// deleted.
    pub(super) abandoned: Duration,
    /// The time after which the lock expires, by the server's clock.
    pub(super) ttl: Duration,
}

impl Periods {
    pub(super) fn of(millis: u32) -> Self {
        let ttl = Duration::from_millis(millis.into());
        // Derive the three shorter periods from at most 30 seconds. A restarted process can then
        // resume its lock quickly, even if the TTL is hours.
        let base = ttl.min(Duration::from_secs(30));
        Self { renew: base / 10, guard: base / 2, abandoned: base * 2 / 3, ttl }
    }
}

/// A marker as it was read from the server.
pub(super) struct Seen {
    /// The marker's record, or `None` if its data cannot be parsed.
    pub(super) record: Option<Record>,
    pub(super) stat: zk::Stat,
    /// The time since the last renewal, by the server's clock.
    pub(super) age: Duration,
}

impl Seen {
    /// Reads a marker and its age. Returns `None` if the marker is gone.
    pub(super) async fn of(
        session: &Session,
        path: &LockPath,
        marker: &str,
    ) -> Result<Option<Self>, AttemptError> {
        let seen = session.ask(|client| async move {
            let mut writer = client.new_multi_writer();
            probe::add(&mut writer, session, path)?;
            let now = probe::read(&writer.commit().await?)?.mtime;

            let (data, stat) = client.get_data(marker).await?;
            let age = Duration::from_millis(now.saturating_sub(stat.mtime).try_into().unwrap_or(0));
            Ok(Self { record: Record::read(&data), stat, age })
        });

        session.found(path, "CREATE, DELETE or READ", seen.await?)
    }
}

/// Deletes the nodes of another holder or waiter if their TTL has expired. If not, returns the time
/// until they expire. Returns `None` if the caller should list the directory again.
pub(crate) async fn expire(
    session: &Session,
    path: &LockPath,
    entry: &Entry,
    millis: u32,
) -> Result<Option<Duration>, AttemptError> {
    let marker = format!("{path}/{}", entry.telling_name());
    let Some(Seen { record, stat, age }) = Seen::of(session, path, &marker).await? else { return Ok(None) };

    let periods = Periods::of(millis);
    let is_waiting = record.is_some_and(|record| record.state == State::Waiting);
    let left = if is_waiting { periods.abandoned } else { periods.ttl }.saturating_sub(age);
    if !left.is_zero() {
        return Ok(Some(left));
    }

    let pair = &Pair::listed(path, entry, stat.czxid);
    // Delete the nodes only if the marker's version is unchanged, because their owner may have
    // renewed them since we read it.
    match session.ask(|client| async move { pair.delete(&client, Some(stat.version)).await }).await? {
        Ok(()) | Err(zk::Error::BadVersion) => Ok(None),
        Err(error) => Err(session.refusal(path, "DELETE", path.as_str(), error)),
    }
}
