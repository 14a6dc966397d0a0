use std::{future::poll_fn, sync::Arc, task::Poll, time::Duration};

use zookeeper_client as zk;

use super::{
    answer::{Setback, refused},
    attempt::Attempt,
    exists,
    node::Node,
    room::{Share, Taken},
    session::Session,
    unread,
};
use crate::{background::clock::Tick, store::BoxFuture};

/// A contender of somebody else that is being watched.
#[derive(Default)]
pub(super) struct Watched(Option<(Arc<str>, BoxFuture<zk::EventType>)>);

/// Whose turn it is when a watched contender goes. The server tells those first who watch a node for its data, and then
/// those who watch it for its children.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// Ours.
    First,
    /// That of the one before us, which should not have to wait until we are told.
    Later,
}

impl Watched {
    /// Watches the contender `name`, unless that is done already, and no other. False: it is gone.
    pub(super) async fn is_on(
        &mut self,
        attempt: &Attempt<'_>,
        name: Option<&Arc<str>>,
        turn: Turn,
    ) -> Result<bool, Setback> {
        let Some(name) = name else {
            self.0 = None;
            return Ok(true);
        };
        if self.0.as_ref().is_some_and(|(watched, _)| watched == name) {
            return Ok(true);
        }
        let (session, node) = (attempt.session, format!("{}/{name}", attempt.node()));
        let event = match session.room.others.try_take(session.length_from_root(&node)) {
            Some(room) => watch(session, &node, turn, room).await?.map_err(|error| {
                Setback::from(refused(Some(attempt.path()), "READ", &attempt.full(&node), error))
            })?,
            None => Some(Box::pin(watch_later(session.clone(), node, turn)) as _),
        };
        self.0 = event.map(|event| (name.clone(), event));
        Ok(self.0.is_some())
    }

    /// Resolves with what became of it. Cancel-safe: the watch stays.
    pub(super) async fn changed(&mut self) -> zk::EventType {
        match &mut self.0 {
            Some((_, event)) => {
                let event = event.await;
                self.0 = None;
                event
            }
            None => std::future::pending().await,
        }
    }
}

/// Our own node while it stands behind somebody else's.
///
/// If somebody deletes it, those behind it do not wait for it any more: it has no turn when the one before it goes, and
/// must not believe so. Events come in the order in which things happened, as long as the connection lasts, so that a watch
/// that is on tells without another question.
#[derive(Default)]
pub(super) struct Own(Option<OwnWatch>);

struct OwnWatch {
    event: BoxFuture<zk::EventType>,
    /// Of the connection, from before the watch was asked for.
    states: zk::StateWatcher,
}

impl Own {
    /// Watches it, unless that is done already, or there is no room.
    pub(super) async fn watch(&mut self, session: &Session, node: &Node) -> Result<(), Setback> {
        if self.is_watched() {
            return Ok(());
        }
        let path = node.path();
        let Some(room) = session.room.own.try_take(session.length_from_root(&path)) else { return Ok(()) };
        let states = session.client()?.state_watcher();
        if let Ok(Some(watcher)) = watch_own(session, node).await? {
            let event = Box::pin(async move {
                let _room = room;
                watcher.changed().await.event_type
            });
            self.0 = Some(OwnWatch { event, states });
        }
        Ok(())
    }

    pub(super) fn is_watched(&self) -> bool {
        self.0.is_some()
    }

    /// Resolves when it is gone, if it is watched, or the watch is. Cancel-safe.
    pub(super) async fn gone(&mut self) -> bool {
        let Some(watch) = &mut self.0 else { return std::future::pending().await };
        let event = (&mut watch.event).await;
        self.0 = None;
        event == zk::EventType::NodeDeleted
    }

    /// Whether the node was there when that happened which was heard of last.
    pub(super) async fn stood(&mut self, session: &Session, node: &Node) -> Result<bool, Setback> {
        if let Some(mut watch) = self.0.take() {
            // After a reconnect events come in any order. The library tells of the connection first.
            match (is_ready(&mut watch.event).await, is_ready(watch.states.changed()).await) {
                (None, None) => {
                    self.0 = Some(watch);
                    return Ok(true);
                }
                (Some(zk::EventType::NodeDeleted), _) => return Ok(false),
                _ => {}
            }
        }
        let (path, czxid) = (&*node.path(), node.czxid);
        let looked = session.ask(|client| async move {
            // The server that we are on now may not have heard of what another one has told.
            client.sync(path).await?;
            client.check_stat(path).await
        });
        Ok(matches!(looked.await?, Ok(Some(stat)) if stat.czxid == czxid))
    }
}

/// What it resolves with, if it does so at once.
async fn is_ready<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut future = std::pin::pin!(future);
    poll_fn(|context| {
        Poll::Ready(match future.as_mut().poll(context) {
            Poll::Ready(value) => Some(value),
            Poll::Pending => None,
        })
    })
    .await
}

/// Watches a node; `None` if it is gone already.
async fn watch(
    session: &Arc<Session>,
    node: &str,
    turn: Turn,
    room: Taken,
) -> Result<Result<Option<BoxFuture<zk::EventType>>, zk::Error>, Setback> {
    // Reading leaves no watch behind when the node is gone, looking does.
    let read = session.ask(|client| async move {
        match turn {
            Turn::First => client.get_and_watch_data(node).await.map(|(_, _, watcher)| watcher),
            Turn::Later => client.list_and_watch_children(node).await.map(|(_, watcher)| watcher),
        }
    });
    match read.await? {
        Ok(watcher) => {
            return Ok(Ok(Some(Box::pin(async move {
                let _room = room;
                watcher.changed().await.event_type
            }))));
        }
        Err(zk::Error::NoNode) => return Ok(Ok(None)),
        // Another program's contender, with rights of its own.
        Err(zk::Error::NoAuth) => {}
        Err(error) => return Ok(Err(error)),
    }
    // In a box: it is rare, and all who wait would have room for it.
    let unread = Box::pin(unread::watch(session, node, Some(room))).await?;
    Ok(unread.map(|unread| unread.map(|unread| unread.changed)))
}

/// Watches a node once there is room for that, and resolves with what becomes of it, before that too.
async fn watch_later(session: Arc<Session>, node: String, turn: Turn) -> zk::EventType {
    let path = &*node;
    let room = match room_to_watch(&session, &session.room.others, path, None).await {
        Ok(Some(room)) => room,
        Ok(None) => return zk::EventType::NodeDeleted,
        Err(_) => return zk::EventType::Session,
    };
    match watch(&session, path, turn, room).await {
        Ok(Ok(Some(event))) => event.await,
        Ok(Ok(None)) => zk::EventType::NodeDeleted,
        // Whoever waits finds out when it looks again.
        Ok(Err(_)) | Err(_) => zk::EventType::Session,
    }
}

/// Room in `share` for a watch on a node, which was made in `czxid` if that is known. `None`: it is gone before there is some.
pub(super) async fn room_to_watch(
    session: &Session,
    share: &Share,
    path: &str,
    czxid: Option<i64>,
) -> Result<Option<Taken>, Setback> {
    let mut waiting = share.wait(session.length_from_root(path));
    loop {
        if let Some(room) = waiting.room_or_turn().await {
            return Ok(Some(room));
        }
        if !stands(session, path, czxid).await? {
            return Ok(None);
        }
    }
}

/// Whether a node is there, the one that was made in `czxid` if that is known.
pub(super) async fn stands(session: &Session, path: &str, czxid: Option<i64>) -> Result<bool, Setback> {
    let _turn = session.looks.at_a_node().await;
    // In a box, which does not outlive the question: many may wait for their next one.
    let asked = Box::pin(session.ask(|client| async move {
        match client.check_stat(path).await {
            Ok(stat) => Ok(stat.is_some_and(|stat| czxid.is_none_or(|czxid| stat.czxid == czxid))),
            // The one that we know we could see, if nobody has taken the right from us.
            Err(zk::Error::NoAuth) => Ok(czxid.is_none() || exists::is_own(&client, path).await?),
            Err(error) => Err(error),
        }
    }));
    // What is refused is no proof that the node is gone.
    Ok(asked.await?.unwrap_or(true))
}

/// Resolves when the node is gone while the session lives. Watches it only when it has been there for a second,
/// since most locks are held more briefly.
pub(super) async fn gone(session: &Session, node: &Node, since: Tick) {
    tokio::time::sleep((since + Duration::from_secs(1)).remaining()).await;
    let path = node.path();
    let gone = match room_to_watch(session, &session.room.own, &path, Some(node.czxid)).await {
        Ok(Some(_room)) => node_gone(session, node).await,
        Ok(None) => Ok(()),
        Err(setback) => Err(setback),
    };
    if gone.is_err() {
        // Whoever waits besides hears of the end of the session by itself.
        std::future::pending::<()>().await;
    }
}

/// Resolves when the node is gone, or another one in its place. Room for the watch is there.
pub(super) async fn node_gone(session: &Session, node: &Node) -> Result<(), Setback> {
    loop {
        // Each lock that is held for long is watched, and ten thousand that were taken together ask together: so only some at
        // a time, and in a box, which does not outlive the question, since it is four times as large as what lasts.
        let turn = session.looks.at_a_node().await;
        let asked = Box::pin(watch_own(session, node)).await?;
        drop(turn);
        let event = match asked {
            Ok(Some(watcher)) => watcher.changed().await.event_type,
            Ok(None) => break,
            // No proof that the node is gone.
            Err(_) => std::future::pending().await,
        };
        match event {
            zk::EventType::NodeDeleted => break,
            zk::EventType::Session => return Err(Setback::SessionOver),
            _ => {}
        }
    }
    node.is_seen_gone();
    Ok(())
}

/// Watches the node; `None` if it is gone already, or another one in its place.
async fn watch_own(
    session: &Session,
    node: &Node,
) -> Result<Result<Option<zk::OneshotWatcher>, zk::Error>, Setback> {
    let path = &*node.path();
    let asked = session.ask(|client| async move {
        match client.check_and_watch_stat(path).await {
            Ok((stat, watcher)) => Ok(stat.filter(|stat| stat.czxid == node.czxid).map(|_| watcher)),
            // Another one's, unless somebody has taken the right to read it from us.
            Err(zk::Error::NoAuth) if !exists::is_own(&client, path).await? => Ok(None),
            Err(error) => Err(error),
        }
    });
    asked.await
}
