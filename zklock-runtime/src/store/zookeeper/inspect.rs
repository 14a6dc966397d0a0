//! Reads the queue and the holder of a lock, for `inspect` and for error messages.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use futures_util::future::join_all;
use tokio::sync::watch;
use zookeeper_client as zk;

use super::{
    errors::AttemptError,
    mutex::fair::position,
    nodes::{exists::is_held, tag::Tag},
    session::{Session, read_limiter::Holder},
    shared::{entries, permits},
};
use crate::{
    boxed::outlined,
    kind::Kind,
    path::LockPath,
    store::{QueueEntry, admin::mark_holders},
};

/// The maximum number of queue nodes to read. Operators mainly care about the front of a queue.
pub(crate) const MOST: usize = 1000;

/// Returns the name that the holder of `path` wrote into its node. Concurrent callers share one
/// query, because the waiters behind a hung holder tend to time out together. Cancel-safe.
pub(crate) async fn holder_of(session: &Arc<Session>, path: &LockPath) -> Holder {
    let mut answer = join_query(session, path);
    answer.changed().await.ok()?;
    answer.borrow().clone()
}

/// Subscribes to the running query for the holder of `path`, or starts one.
fn join_query(session: &Arc<Session>, path: &LockPath) -> watch::Receiver<Holder> {
    let mut queries = session.read_limiter.holders.lock();
    // A closed channel means that the querying task panicked, so a new query is needed.
    if let Some(answer) = queries.get(path.text()).filter(|answer| answer.has_changed().is_ok()) {
        return answer.clone();
    }

    let (sender, answer) = watch::channel(None);
    queries.insert(path.text().clone(), answer.clone());
    drop(queries);

    let asking = session.clone();
    let path = path.clone();
    // Run the query in its own task. A request cannot be recalled when this caller gives up, so the
    // task lets later callers share its reply instead of sending a second request.
    session.tasks.spawn(async move {
        let holder = first_of(&asking, &path).await;
        asking.read_limiter.holders.lock().remove(path.text());
        sender.send_replace(holder);
    });
    answer
}

async fn first_of(session: &Arc<Session>, path: &LockPath) -> Holder {
    let holder = outlined(read(session, path, 1)).await.ok()?.into_iter().next()?;
    match (holder.identity, holder.function) {
        (Some(identity), Some(function)) => Some(format!("{identity} in {function}")),
        (identity, _) => identity,
    }
}

/// Returns the first `most` entries of the queue of `path`. Each entry costs a request.
pub(crate) async fn read(
    session: &Arc<Session>,
    path: &LockPath,
    most: usize,
) -> Result<Vec<QueueEntry>, AttemptError> {
    let node = path.as_str();
    let failed = |error| session.refusal(path, "READ", node, error);

    let answer = session
        .ask(|client| async move {
            client.sync(node).await?;
            client.get_data(node).await
        })
        .await?;
    match answer {
        Ok((data, stat)) if is_held(&stat) => {
            return Ok(vec![QueueEntry { is_holder: true, ..entry(node, &data, &stat) }]);
        }
        Err(zk::Error::NoNode) => return Ok(Vec::new()),
        // Ignore errors here. Listing the children needs the same permission, and reports the error
        // below.
        Ok(_) | Err(_) => {}
    }

    let children = session.children(path, false).await?;
    let line = entries::read(&children);
    // After an overflow of the sequence counter, the names do not show which entries come first.
    // Up to `MOST` entries are then read, and sorted by their creation zxids.
    let clear = position::names_decide(&position::in_order(&children));
    let most = if clear { most } else { MOST };

    // Each entry is paired with the creation zxid of its node.
    let mut entries: Vec<(i64, Kind, QueueEntry)> = Vec::new();
    for contenders in line[..line.len().min(most)].chunks(100) {
        let answers = session
            .ask(|client| async move {
                let asked = contenders.iter().map(|one| client.get_data(&format!("{node}/{}", one.name)));
                let answers = join_all(asked).await.into_iter().map(|answer| match answer {
                    Ok(_) | Err(zk::Error::NoNode | zk::Error::NoAuth) => Ok(answer),
                    Err(error) => Err(error),
                });
                answers.collect::<Result<Vec<_>, _>>()
            })
            .await?
            .map_err(failed)?;

        for (contender, answer) in contenders.iter().zip(answers) {
            let name = contender.telling_name();
            let kind = contender.kind;
            match answer {
                Ok((data, stat)) => entries.push((stat.czxid, kind, entry(name, &data, &stat))),
                // Another program created this node, with an ACL that does not let us read it. We know
                // only its name and position.
                Err(zk::Error::NoAuth) => {
                    let czxid = entries.last().map_or(0, |(czxid, ..)| *czxid);
                    entries.push((czxid, kind, QueueEntry::new(name.to_owned(), None, None, None)));
                }
                Err(_) => {}
            }
        }
    }

    if !clear {
        entries.sort_by_key(|(czxid, ..)| *czxid);
    }

    let stored = permits::stored(session, path, &children).await?;
    Ok(mark_holders(entries.into_iter().map(|(_, kind, entry)| (kind.with_permits(stored), entry))))
}

fn entry(name: &str, data: &[u8], stat: &zk::Stat) -> QueueEntry {
    let tag = Tag::read(data);
    let created = u64::try_from(stat.ctime).ok().map(Duration::from_millis);
    let since = created.and_then(|created| UNIX_EPOCH.checked_add(created));
    QueueEntry::new(name.rsplit('/').next().unwrap_or_default().to_owned(), tag.identity, tag.function, since)
}
