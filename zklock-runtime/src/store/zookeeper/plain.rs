use std::sync::Arc;

use tokio::sync::oneshot;
use tracing::debug;
use uuid::Uuid;
use zookeeper_client as zk;

use super::{
    answer::{Kind, Setback, kind, refused},
    attempt::Attempt,
    backoff::Backoff,
    contender::{OwnNode, Place as Stands},
    exists::{self, is_held},
    group,
    local::{Asking, LocalQueue, Newcomer, Place, Standing},
    node::Node,
    parents,
    progress::Stage,
    reserved::Reserved,
    session::Session,
    tag::Tag,
    unread::{self, Unread},
    watched::room_to_watch,
    write::{Created, Failure, Step, Write, Written},
};
use crate::{
    background::clock::Tick,
    error::{Error, LostReason},
    path::LockPath,
    store::BoxFuture,
};

/// What was done for a call before it had a task.
pub(super) struct First {
    pub(super) place: Place,
    pub(super) tried: Option<Tried>,
}

/// What came of one try.
pub(super) type Tried = Result<Birth, Setback>;

/// Asks once for the node, for whoever is first in `queue`. From any thread.
pub(super) fn ask_first(
    attempt: &Attempt<'_>,
    queue: Arc<LocalQueue>,
    asking: Asking,
    then: impl FnOnce(Tried) + Send + Sync + 'static,
) {
    ask(attempt, queue, For::First(asking), Company::default(), then);
}

/// Runs for the plain node of a `fair = false` lock: whoever creates it holds, and the outlet is told. Dropping the future
/// withdraws.
///
/// The node says who created it and for which function. It may be passed on to others of this process since: what is
/// written in it stays that of its first holder.
pub(super) async fn acquire(attempt: &Attempt<'_>, first: Option<First>) -> Result<(), Setback> {
    let session = attempt.session;
    let queue = session.local.queue(attempt.node());
    let (stand, mut outcome) = match first {
        Some(First { place, tried }) => (Some(place), tried),
        None => (None, None),
    };
    // A single try does not wait for those beside it: it adds one request, and watches nothing.
    let mut passes_by = stand.is_none() && attempt.call.tries_once();
    let place = match stand {
        Some(place) => place,
        None if passes_by => queue.pass_by(),
        None => queue.enter(attempt.call.claim(crate::store::attempt::attempt())),
    };
    let over = session.ended();
    tokio::pin!(over);
    let mut others = None;
    let mut tries = Tries::default();
    let mut is_settled = false;
    loop {
        match place.standing(passes_by) {
            Standing::Granted => return Ok(()),
            waits @ (Standing::Waits | Standing::HasAsked) => {
                others = None;
                if waits == Standing::Waits {
                    attempt.is(Stage::Queueing);
                }
                tokio::select! {
                    () = place.changed() => {}
                    () = &mut over => return Err(Setback::SessionOver),
                }
            }
            Standing::Asks { gives_way } => {
                if let Some(gone) = &mut others {
                    tokio::select! {
                        () = gone => others = None,
                        () = place.changed() => {}
                        () = &mut over => return Err(Setback::SessionOver),
                    }
                    continue;
                }
                attempt.is(Stage::Asking);
                if gives_way {
                    tries.company.is_likely = true;
                    others = give_way(attempt, &queue).await?.map(|other| tries.saw(other));
                    continue;
                }
                let birth = if let Some(birth) = outcome.take() {
                    birth
                } else {
                    tries.pause().await;
                    // What was granted to us is taken back when the session is not confirmed: no use in asking before
                    // it is.
                    session.answers().await?;
                    let (sender, answered) = oneshot::channel();
                    let whom = if passes_by {
                        For::This(place.newcomer(attempt.call.claim(crate::store::attempt::attempt())))
                    } else {
                        For::First(queue.ask())
                    };
                    ask(attempt, queue.clone(), whom, tries.company, move |birth| {
                        let _ = sender.send(birth);
                    });
                    // Without an answer the engine has stopped.
                    answered.await.map_err(|_| Setback::Failed(Error::Closed))?
                };
                match birth? {
                    // Granted to whoever was first by then.
                    Birth::Born => passes_by = false,
                    Birth::Refused(zk::Error::NodeExists) => {
                        tries.company.is_likely = true;
                        if passes_by && !is_settled && queue.is_going() {
                            // It may be our own last node.
                            queue.settled().await;
                            is_settled = true;
                            continue;
                        }
                        others = watch(attempt, &queue, false).await?.map(|other| tries.saw(other));
                        if others.is_some() {
                            tries.number = 0;
                        }
                    }
                    Birth::Refused(zk::Error::NoNode) => {
                        parents::make(session, attempt.path(), attempt.node()).await?;
                    }
                    Birth::NotMade | Birth::Refused(zk::Error::Throttled) => {}
                    Birth::Refused(error) => {
                        let node = attempt.node();
                        let above = attempt.full(node.rsplit_once('/').map_or("/", |(above, _)| above));
                        return Err(refused(Some(attempt.path()), "CREATE", &above, error).into());
                    }
                }
            }
        }
    }
}

/// The creates of one attempt.
struct Tries {
    /// Since the last wait for somebody else.
    number: u32,
    company: Company,
    backoff: Backoff,
}

/// Others who want the node.
#[derive(Clone, Copy, Default)]
struct Company {
    /// They were there.
    is_likely: bool,
    /// The version of the last node of theirs that was seen.
    last: Option<i32>,
}

impl Default for Tries {
    fn default() -> Self {
        Self { number: 0, company: Company::default(), backoff: Backoff::of_request() }
    }
}

impl Tries {
    fn saw(&mut self, other: Other) -> Gone {
        self.company.last = other.version;
        other.gone
    }

    async fn pause(&mut self) {
        self.number += 1;
        if self.number > 3 {
            self.backoff.pause().await;
        }
    }
}

/// Resolves when the node that somebody else has may be gone.
type Gone = BoxFuture<()>;

/// The node that somebody else has.
struct Other {
    gone: Gone,
    /// `None` where the server does not show it.
    version: Option<i32>,
}

/// Lets others have the lock, whom we have kept from it: our last node has to be gone, and a round trip to the leader
/// later whoever heard of that has asked for it.
async fn give_way(attempt: &Attempt<'_>, queue: &LocalQueue) -> Result<Option<Other>, Setback> {
    queue.settled().await;
    let others = watch(attempt, queue, true).await?;
    queue.has_given_way();
    Ok(others)
}

/// Watches the node that stands there; `None` if there is none any more. `synced`: as the leader has it by now.
async fn watch(attempt: &Attempt<'_>, queue: &LocalQueue, synced: bool) -> Result<Option<Other>, Setback> {
    let session = attempt.session;
    let path = attempt.path();
    let node = attempt.node();
    let room = session.room.others.try_take(session.length_from_root(node));
    let is_watched = room.is_some();
    let read = session
        .ask(|client| async move {
            if synced {
                client.sync(node).await?;
            }
            if is_watched {
                let (data, stat, watcher) = client.get_and_watch_data(node).await?;
                return Ok((data, stat, Some(watcher)));
            }
            client.get_data(node).await.map(|(data, stat)| (data, stat, None))
        })
        .await?;
    let (stat, holder, gone): (_, _, Gone) = match read {
        Ok((data, stat, Some(watcher))) => {
            let gone = async move {
                let _room = room;
                watcher.changed().await;
            };
            (Some(stat), Tag::read(&data).identity, Box::pin(gone))
        }
        Ok((data, stat, None)) => {
            let gone = unwatched_changed(session.clone(), node.clone(), stat.czxid);
            (Some(stat), Tag::read(&data).identity, Box::pin(gone))
        }
        Err(zk::Error::NoNode) => return Ok(None),
        Err(zk::Error::NoAuth) => match unread::watch(session, node, room).await? {
            Ok(Some(Unread { stat, changed })) => (stat, None, Box::pin(async move { _ = changed.await })),
            Ok(None) => return Ok(None),
            Err(error) => return Err(refused(Some(path), "READ", &attempt.full(node), error).into()),
        },
        Err(error) => return Err(refused(Some(path), "READ", &attempt.full(node), error).into()),
    };
    if let Some(stat) = stat.filter(|stat| !is_held(stat)) {
        // A directory: the server does not tell clients whether it is a container, which it sweeps away when empty, or
        // somebody's persistent node, which is not ours to delete. Once used and now empty, it may be swept.
        let is_left_over = stat.num_children == 0 && stat.cversion > 0 && stat.data_length == 0;
        if !is_left_over || Tick::now() >= attempt.call.request.wait_until {
            return Err(a_directory(path, &attempt.full(node)).into());
        }
        attempt.is(Stage::BeforeDirectory);
    } else {
        attempt.must_wait(holder)?;
        if stat.is_none_or(|stat| stat.ephemeral_owner != session.id()) {
            queue.has_given_way();
        }
        attempt.is(Stage::Queueing);
    }
    Ok(Some(Other { gone, version: stat.map(|stat| stat.version) }))
}

/// Resolves when a node that there was no room to watch may be gone, or can be watched.
async fn unwatched_changed(session: Arc<Session>, node: Arc<str>, czxid: i64) {
    drop(room_to_watch(&session, &session.room.others, &node, Some(czxid)).await);
}

pub(super) fn a_directory(path: &LockPath, node: &str) -> Error {
    Error::WrongKind {
        path: path.clone(),
        found: format!(
            "node \"{node}\" is a directory, as fair locks and the paths above other locks have it"
        ),
    }
}

pub(super) enum Birth {
    Born,
    Refused(zk::Error),
    /// The answer was lost, and the node is not ours.
    NotMade,
}

/// Sends a create, from any thread. What comes of it goes to the queue, whether whoever asked is still there or not: an answer
/// that gets lost is looked into. `then` is told after that.
fn ask(
    attempt: &Attempt<'_>,
    queue: Arc<LocalQueue>,
    whom: For,
    company: Company,
    then: impl FnOnce(Tried) + Send + Sync + 'static,
) {
    let session = attempt.session;
    // A new one each time: what an earlier try has left behind must not be taken for this one's.
    let uuid = crate::store::attempt::attempt();
    let reserved = match Reserved::of(session, attempt.node(), false) {
        Ok(reserved) => reserved,
        Err(full) => {
            // First: whoever is told looks where it stands.
            drop(whom);
            return then(Err(full));
        }
    };
    let (session, path) = (session.clone(), attempt.node().clone());
    let birth = Pending { session, queue, path, uuid, whom, then, _reserved: reserved };
    let write = Write::Plain { path: birth.path.clone(), tag: attempt.tag(uuid), unlike: company.last };
    let session = birth.session.clone();
    group::write(&session, write, company.is_likely, move |answer| birth.settle(answer));
}

/// Whom a node is created for.
enum For {
    /// Whoever is first in the queue when it has come.
    First(Asking),
    This(Newcomer),
}

/// A create that has not been answered yet.
struct Pending<T> {
    session: Arc<Session>,
    queue: Arc<LocalQueue>,
    path: Arc<str>,
    uuid: Uuid,
    whom: For,
    then: T,
    _reserved: Reserved,
}

impl<T: FnOnce(Tried) + Send + Sync + 'static> Pending<T> {
    fn settle(self, answer: Result<Written, Failure>) {
        let Failure { error, place, .. } = match answer {
            Ok(Written::Plain(created)) => return self.born(created),
            // Not what was asked for: look for it.
            Ok(Written::Contender { .. } | Written::Gone) => {
                Failure { step: Step::Node, error: zk::Error::RuntimeInconsistent, place: 0 }
            }
            Err(failure) => failure,
        };
        match kind(&error) {
            Kind::SessionOver => self.ends(Err(Setback::SessionOver)),
            Kind::Refusal => self.ends(Ok(Birth::Refused(error))),
            Kind::Unknown => {
                debug!(target: "zklock", node = &*self.path, %error, "the answer to a create was lost");
                self.session.tasks.clone().spawn(async move {
                    match find(&self.session, &self.path, self.uuid).await {
                        Ok(Some(stat)) => {
                            self.born(Created { czxid: stat.czxid, place, version: stat.version });
                        }
                        Ok(None) => self.ends(Ok(Birth::NotMade)),
                        Err(setback) => self.ends(Err(setback)),
                    }
                });
            }
        }
    }

    fn born(self, created: Created) {
        let Self { session, queue, path, whom, then, .. } = self;
        let own = OwnNode::new(session, Node::plain(path, created), Stands::plain(queue.clone()));
        match whom {
            For::First(asking) => {
                queue.receive(own, None);
                drop(asking);
            }
            For::This(newcomer) => queue.receive(own, Some(newcomer)),
        }
        then(Ok(Birth::Born));
    }

    fn ends(self, tried: Tried) {
        let Self { whom, then, .. } = self;
        // First: whoever is told looks where it stands.
        drop(whom);
        then(tried);
    }
}

/// The node, if this very attempt created it. The session alone does not tell: another
/// task of this process may hold the lock.
async fn find(session: &Session, node: &str, uuid: Uuid) -> Result<Option<zk::Stat>, Setback> {
    let found = session
        .ask(|client| async move {
            // As for a contender: `entry::find`.
            session.is_majority(&client).await?;
            // Others' nodes may have rights of their own; to ask for ours needs none.
            if exists::is_own(&client, node).await? {
                client.get_data(node).await.map(Some)
            } else {
                Ok(None)
            }
        })
        .await?;
    match found {
        Ok(Some((data, stat))) => {
            let is_ours = stat.ephemeral_owner == session.id() && Tag::read(&data).is_of(uuid);
            Ok(is_ours.then_some(stat))
        }
        Ok(None) | Err(zk::Error::NoNode) => Ok(None),
        Err(error) => {
            // It may be this attempt's, and only the session's end surely takes it away.
            session.end(LostReason::SessionExpired);
            let node = format!("{}{node}", session.config.address.chroot());
            Err(refused(None, "READ", &node, error).into())
        }
    }
}
