//! Readers, writers and permits: contenders whose nodes end with their session.

use std::{
    fmt, mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use zookeeper_client as zk;

use super::{line, pair::Pair, refusal::refusal, turn, uncancelled::uncancelled};
use crate::{
    error::{Error, LostReason},
    hold::{Contender, Done, Grant, Hold},
    store::{
        BoxFuture,
        zookeeper::{
            answer::Setback,
            attempt::Attempt,
            call::Call,
            home::Home,
            janitor::{self, Removal},
            node::Node,
            progress::Stage,
            reserved::Reserved,
            session::Session,
            write::Created,
        },
    },
    token::FencingToken,
};

/// Queues once. `None` if the nodes were deleted before their turn. Cancel-safe.
pub(super) async fn contend(attempt: &Attempt<'_>) -> Result<Option<Arc<Hold>>, Setback> {
    let session = attempt.session;
    let own = uncancelled(session, Own::create(session.clone(), attempt.call.clone())).await?;
    let pair = &own.pair;
    while turn::wait(attempt, pair).await? {
        let grant = Grant {
            path: pair.path.clone(),
            options: attempt.call.request.options,
            token: FencingToken::new(session.home.ensemble, pair.czxid.cast_unsigned(), 0, 0),
            attempt: pair.uuid,
            validity: session.validity.clone(),
        };
        if let Ok(hold) = session.grant(own.lock.clone(), own.clone(), grant) {
            session.share_hold(&own.lock, &own.state().marker);
            return Ok(Some(hold));
        }
        // The server may have ended the session. Look again once it is confirmed.
        attempt.is(Stage::Asking);
        session.stands().await?;
    }
    Ok(None)
}

/// Owns the nodes, and deletes them when dropped. A downgrade shares it, so the delete comes after the downgrade.
struct Own {
    home: Arc<Home>,
    session: Arc<Session>,
    /// As created.
    pair: Pair,
    lock: Arc<Node>,
    state: Mutex<State>,
}

struct State {
    marker: Arc<Node>,
    done: Option<Done>,
}

impl Own {
    async fn create(session: Arc<Session>, call: Arc<Call>) -> Result<Arc<Self>, Setback> {
        let (uuid, path) = (crate::store::attempt::attempt(), &call.request.path);
        let longest = format!("{path}/{}{}", line::marker_prefix(uuid, call.request.options.kind), i32::MIN);
        let _reserved =
            (Reserved::of(&session, path.as_str(), true)?, Reserved::of(&session, &longest, false)?);
        let pair = Pair::create(&Attempt { session: &session, call: &call }, uuid, b"").await?;
        let lock = noted(&session, &pair.lock, pair.czxid);
        let state = Mutex::new(State { marker: noted(&session, &pair.marker, pair.czxid), done: None });
        Ok(Arc::new(Self { home: call.home.clone(), session, pair, lock, state }))
    }

    /// Replaces the writer's marker by a reader's with the same number. The lock node stays.
    async fn replace_marker(self: Arc<Self>) -> Result<(), Setback> {
        let Self { session, pair, .. } = &*self;
        let reader = &line::downgraded(&pair.marker);
        // Else our own delete of it would end the hold.
        session.forget(&self.state().marker);
        let replaced = session.ask(|client| async move {
            let mut writer = client.new_multi_writer();
            writer.add_create(
                reader,
                b"",
                &zk::CreateMode::Ephemeral.with_acls(session.config.acl.acls()),
            )?;
            writer.add_delete(&pair.marker, None)?;
            match writer.commit().await.map_err(zk::Error::from) {
                // It exists if the answer to an earlier try was lost.
                Ok(_) | Err(zk::Error::NodeExists) => {
                    client.check_stat(reader).await?.ok_or(zk::Error::NoNode)
                }
                Err(error) => Err(error),
            }
        });
        let stat = replaced.await?.map_err(|error| match error {
            zk::Error::NoNode => self.lost(LostReason::NodeGone).into(),
            error => refusal(session, &pair.path, "CREATE or DELETE", error),
        })?;
        let marker = noted(session, reader, stat.czxid);
        session.share_hold(&self.lock, &marker);
        let writer = mem::replace(&mut self.state().marker, marker);
        session.is_deleted(&writer);
        Ok(())
    }

    fn lost(&self, reason: LostReason) -> Error {
        Error::Lost { path: self.pair.path.clone(), reason, rolled_back: false }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Makes the node known to the session, which counts its bytes and watches it while it is held.
fn noted(session: &Session, path: &str, czxid: i64) -> Arc<Node> {
    let node = Node::plain(path.into(), Created { czxid, place: 0, version: 0 });
    session.note(&node);
    node
}

impl Contender for Arc<Own> {
    fn release(self: Box<Self>, done: Done) {
        self.state().done = Some(done);
    }

    fn downgrade(&mut self) -> BoxFuture<Result<(), Error>> {
        let (session, expired) = (self.session.clone(), self.lost(LostReason::SessionExpired));
        // Weak, so that a future which nobody polls does not delay the release.
        let (own, released) = (Arc::downgrade(self), self.lost(LostReason::Released));
        Box::pin(async move {
            uncancelled(&session, own.upgrade().ok_or(released)?.replace_marker()).await.map_err(|setback| {
                match setback {
                    Setback::Failed(error) => error,
                    Setback::SessionOver => expired,
                }
            })
        })
    }
}

impl Drop for Own {
    fn drop(&mut self) {
        let state = self.state.get_mut().unwrap_or_else(PoisonError::into_inner);
        let (nodes, done) = ([self.lock.clone(), state.marker.clone()], state.done.take());
        let (session, mut pair) = (self.session.clone(), self.pair.clone());
        pair.marker = state.marker.path().to_string();
        for node in &nodes {
            session.forget(node);
        }
        let pending = self.home.recipe.deletes.subscribe();
        self.session.tasks.spawn(async move {
            let pair = &pair;
            let deleted = session.ask(|client| async move { pair.delete(&client, None).await }).await;
            for node in nodes {
                if let Ok(Err(_)) = deleted {
                    // The janitor reports the refusal, and keeps trying.
                    let removal = Removal::Fair { directory: None, made_in: None, is_awaited: true };
                    janitor::take_away(&session, node, removal, None);
                } else {
                    session.is_deleted(&node);
                }
            }
            drop((pending, done));
        });
    }
}

impl fmt::Debug for Own {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Own").field("pair", &self.pair).finish_non_exhaustive()
    }
}
