//! The unfair lock: one ephemeral node, held by the session that creates it (G1).
//!
//! A session's calls wait in a [`local_queue`], and only the first one competes on the server. The
//! node is handed over in memory until the [`time_slice`] is used up, and then other processes get
//! a chance. This file creates the node, and watches it while another process holds it.

pub(crate) mod local_queue;
pub(crate) mod time_slice;

use std::sync::Arc;

use tokio::sync::oneshot;
use uuid::Uuid;
use zookeeper_client as zk;

use self::local_queue::{Asking, LocalQueue, Newcomer, Status};
use crate::{
    background::clock::Tick,
    backoff::Backoff,
    boxed::{BoxFuture, outlined},
    error::{Error, LostReason},
    kind::mixed_fairness,
    observe::log,
    path::LockPath,
    store::zookeeper::{
        REQUEST_BACKOFF,
        batch::{
            self,
            write::{Created, Failure, Step, Write, Written},
        },
        call::{attempt::Attempt, progress::Stage},
        errors::{AttemptError, ErrorClass, kind, refused},
        nodes::{
            exists::{self, is_held},
            node::Node,
            own::{Membership, OwnNode},
            parents,
            tag::Tag,
            unreadable::{self, Unreadable},
            watches::wait_for_permit,
        },
        session::{Session, reserved::Reserved},
    },
};

/// The result of one create request.
type Tried = Result<CreateOutcome, AttemptError>;

/// Competes for the node of a `fair = false` lock until the lock is granted through the call's
/// reply slot. Dropping the future withdraws the call.
///
/// The node's data names the process and function that created it. It is not updated when the node
/// is handed over within the process.
pub(crate) async fn acquire(attempt: &Attempt<'_>) -> Result<(), AttemptError> {
    let session = attempt.session;
    let queue = session.local.queue(attempt.node());

    // A call with no wait time bypasses the local queue and sends one request of its own.
    let mut passes_by = attempt.call.is_try();
    let handle = if passes_by {
        queue.bypass()
    } else {
        queue.enter(attempt.call.claim(crate::store::attempt::attempt()))
    };

    let over = session.ended();
    tokio::pin!(over);

    let mut others = None;
    let mut tries = Tries::default();
    let mut is_settled = false;

    loop {
        match handle.status(passes_by) {
            Status::Granted => return Ok(()),
            waits @ (Status::Waits | Status::HasAsked) => {
                others = None;
                if waits == Status::Waits {
                    attempt.set_stage(Stage::Queueing);
                }

                tokio::select! {
                    () = handle.changed() => {}
                    () = &mut over => return Err(AttemptError::SessionOver),
                }
            }
            Status::Asks { gives_way } => {
                if let Some(gone) = &mut others {
                    tokio::select! {
                        () = gone => others = None,
                        () = handle.changed() => {}
                        () = &mut over => return Err(AttemptError::SessionOver),
                    }
                    continue;
                }

                attempt.set_stage(Stage::Asking);
                if gives_way {
                    tries.contention.is_likely = true;
                    others = give_way(attempt, &queue).await?.map(|other| tries.saw(other));
                    continue;
                }

                tries.pause().await;
                // Wait until the session's heartbeats are being answered. Before that we could
                // not grant the lock, and would have to delete the new node again.
                session.answers().await?;

                let whom = if passes_by {
                    For::This(handle.newcomer(attempt.call.claim(crate::store::attempt::attempt())))
                } else {
                    For::First(queue.ask())
                };
                let answered = ask(attempt, queue.clone(), whom, tries.contention)?;
                // The sender is dropped without a reply only if the I/O thread has stopped.
                let create = answered.await.map_err(|_| AttemptError::Failed(Error::closed()))?;

                match create? {
                    // The node went to the waiter that was first when the reply arrived, which may
                    // not be this call.
                    CreateOutcome::Created => passes_by = false,
                    CreateOutcome::Refused(zk::Error::NodeExists) => {
                        tries.contention.is_likely = true;
                        if passes_by && !is_settled && queue.is_going() {
                            // The existing node may be one that this process is still deleting.
                            // Wait for that delete and try once more, so that we do not report a
                            // free lock as busy.
                            queue.settled().await;
                            is_settled = true;
                            continue;
                        }

                        others = watch(attempt, &queue, false).await?.map(|other| tries.saw(other));
                        if others.is_some() {
                            tries.number = 0;
                        }
                    }
                    CreateOutcome::Refused(zk::Error::NoNode) => {
                        outlined(parents::make(session, attempt.path(), attempt.node())).await?;
                    }
                    CreateOutcome::NotMade | CreateOutcome::Refused(zk::Error::Throttled) => {}
                    CreateOutcome::Refused(error) => return Err(attempt.cannot_create(error)),
                }
            }
        }
    }
}

/// The retry state for the create requests of one attempt.
struct Tries {
    /// The number of requests since we last waited for another holder.
    number: u32,
    contention: Contention,
    backoff: Backoff,
}

/// What we know about other processes that want the lock.
#[derive(Clone, Copy, Default)]
struct Contention {
    /// Another process has competed for the lock, so our create may fail.
    is_likely: bool,
    /// The data version of the other holder's node when we last saw it. Our new node must get a
    /// different version.
    last: Option<i32>,
}

impl Default for Tries {
    fn default() -> Self {
        Self { number: 0, contention: Contention::default(), backoff: REQUEST_BACKOFF }
    }
}

impl Tries {
    fn saw(&mut self, other: Other) -> Gone {
        self.contention.last = other.version;
        other.gone
    }

    async fn pause(&mut self) {
        self.number += 1;
        if self.number > 3 {
            self.backoff.pause().await;
        }
    }
}

/// A future that resolves when another holder's node may have been deleted.
type Gone = BoxFuture<'static, ()>;

/// Another holder's node.
struct Other {
    gone: Gone,
    /// The node's version, or `None` if we may not read the node.
    version: Option<i32>,
}

/// Gives other processes a chance at the lock after this process has kept it for too long. First
/// waits until our node is deleted, and then makes one round trip to the leader. By then, waiters
/// in other processes have sent their create requests.
async fn give_way(attempt: &Attempt<'_>, queue: &LocalQueue) -> Result<Option<Other>, AttemptError> {
    queue.settled().await;
    let others = watch(attempt, queue, true).await?;
    queue.reset_slice();
    Ok(others)
}

/// Watches the existing lock node, or returns `None` if it is gone. With `synced`, the server first
/// catches up with the leader.
async fn watch(
    attempt: &Attempt<'_>,
    queue: &LocalQueue,
    synced: bool,
) -> Result<Option<Other>, AttemptError> {
    let session = attempt.session;
    let path = attempt.path();
    let node = attempt.node();

    let permit = session.watch_budget.others.try_take(session.length_from_root(node));
    let is_watched = permit.is_some();
    let read = session
        .ask(|client| async move {
            if synced {
                client.sync(node).await?;
            }
            if is_watched {
                let (data, stat, watcher) = client.get_and_watch_data(node).await?;
                return Ok((data, stat, Some(client.wrap_watcher(watcher))));
            }
            client.get_data(node).await.map(|(data, stat)| (data, stat, None))
        })
        .await?;

    let (stat, holder, gone): (_, _, Gone) = match read {
        Ok((data, stat, Some(watcher))) => {
            let gone = async move {
                let _permit = permit;
                watcher.changed().await;
            };
            (Some(stat), Tag::read(&data).identity, Box::pin(gone))
        }
        Ok((data, stat, None)) => {
            let gone = unwatched_changed(session.clone(), node.clone(), stat.czxid);
            (Some(stat), Tag::read(&data).identity, Box::pin(gone))
        }
        Err(zk::Error::NoNode) => return Ok(None),
        Err(zk::Error::NoAuth) => match outlined(unreadable::watch(session, node, permit)).await? {
            Ok(Some(Unreadable { stat, changed })) => {
                (stat, None, Box::pin(async move { _ = changed.await }))
            }
            Ok(None) => return Ok(None),
            Err(error) => return Err(attempt.refusal("READ", error)),
        },
        Err(error) => return Err(attempt.refusal("READ", error)),
    };

    if let Some(stat) = stat.filter(|stat| !is_held(stat)) {
        // The path is a directory instead of a lock node. It may be a container left by a fair
        // lock, which the server will remove, or a persistent node, which we must not delete.
        // Clients cannot tell the two apart. So wait for its removal only if it looks like a
        // leftover container: it once had children, and now has neither children nor data.
        let is_left_over = stat.num_children == 0 && stat.cversion > 0 && stat.data_length == 0;
        if !is_left_over || Tick::now() >= attempt.call.request.wait_until {
            return Err(a_directory(path, &attempt.full(node)).into());
        }
        attempt.set_stage(Stage::BeforeDirectory);
    } else {
        attempt.must_wait(holder)?;
        if stat.is_none_or(|stat| stat.ephemeral_owner != session.id()) {
            queue.reset_slice();
        }
        attempt.set_stage(Stage::Queueing);
    }

    Ok(Some(Other { gone, version: stat.map(|stat| stat.version) }))
}

/// Used when the session has too many watches to watch the holder's node. Polls until that node is
/// gone, or until a watch becomes available.
async fn unwatched_changed(session: Arc<Session>, node: Arc<str>, czxid: i64) {
    drop(wait_for_permit(&session, &session.watch_budget.others, &node, Some(czxid)).await);
}

pub(crate) fn a_directory(path: &LockPath, node: &str) -> Error {
    mixed_fairness(
        path.clone(),
        format!("node \"{node}\" is a directory, so it belongs to a fair lock or has other locks below it"),
    )
}

enum CreateOutcome {
    Created,
    Refused(zk::Error),
    /// The reply was lost, and this request did not create the node.
    NotMade,
}

/// Sends a request to create the lock's node. If the reply is lost, searches the server for the
/// node. A new node is passed to `queue` even if the call was cancelled. After all that, the
/// returned channel receives the result.
fn ask(
    attempt: &Attempt<'_>,
    queue: Arc<LocalQueue>,
    whom: For,
    contention: Contention,
) -> Result<oneshot::Receiver<Tried>, AttemptError> {
    let (result, answered) = oneshot::channel();
    let session = attempt.session;

    // Use a new UUID for each request, so that a node left by an earlier request is not mistaken
    // for this one's.
    let uuid = crate::store::attempt::attempt();
    let reserved = Reserved::of(session, attempt.node(), false)?;
    let session = session.clone();
    let path = attempt.node().clone();
    let create = Pending { session, queue, path, uuid, whom, result, _reserved: reserved };

    let write = Write::Unfair { path: create.path.clone(), tag: attempt.tag(uuid), unlike: contention.last };
    let session = create.session.clone();
    batch::write(&session, None, write, contention.is_likely, move |answer| create.settle(answer));
    Ok(answered)
}

/// The waiter that a node is created for.
enum For {
    /// The waiter that is first in the queue when the reply arrives.
    First(Asking),
    This(Newcomer),
}

/// A create request in flight.
struct Pending {
    session: Arc<Session>,
    queue: Arc<LocalQueue>,
    path: Arc<str>,
    uuid: Uuid,
    whom: For,
    result: oneshot::Sender<Tried>,
    _reserved: Reserved,
}

impl Pending {
    fn settle(self, answer: Result<Written, Failure>) {
        let Failure { error, slot, .. } = match answer {
            Ok(Written::Unfair(created)) => return self.on_created(created),
            // The reply does not match the request. Treat it as lost, so that we search for the
            // node.
            Ok(Written::Contender { .. } | Written::Gone) => {
                Failure { step: Step::Node, error: zk::Error::RuntimeInconsistent, slot: 0 }
            }
            Err(failure) => failure,
        };

        match kind(&error) {
            ErrorClass::SessionOver => self.finish(Err(AttemptError::SessionOver)),
            ErrorClass::Refusal => self.finish(Ok(CreateOutcome::Refused(error))),
            ErrorClass::Unknown => {
                log!(debug: node = &*self.path, %error, "the reply to a create request was \
                    lost; zklock checks whether the node exists");
                self.session.tasks.clone().spawn(async move {
                    match find(&self.session, &self.path, self.uuid).await {
                        Ok(Some(stat)) => {
                            self.on_created(Created { czxid: stat.czxid, slot, version: stat.version });
                        }
                        Ok(None) => self.finish(Ok(CreateOutcome::NotMade)),
                        Err(setback) => self.finish(Err(setback)),
                    }
                });
            }
        }
    }

    fn on_created(self, created: Created) {
        let Self { session, queue, path, whom, result, .. } = self;
        let own = OwnNode::new(session, Node::at(path, created), Membership::unfair(queue.clone()));
        match whom {
            For::First(asking) => {
                queue.receive(own, None);
                drop(asking);
            }
            For::This(newcomer) => queue.receive(own, Some(newcomer)),
        }
        let _ = result.send(Ok(CreateOutcome::Created));
    }

    fn finish(self, tried: Tried) {
        let Self { whom, result, .. } = self;
        // Dropping `whom` tells the queue that no create request is in flight. That must happen
        // before the result is sent, because the waiter then reads its status.
        drop(whom);
        let _ = result.send(tried);
    }
}

/// Returns the node's metadata if the request with id `uuid` created it. Checking the owning
/// session is not enough, because another call of this process may hold the lock.
async fn find(session: &Session, node: &str, uuid: Uuid) -> Result<Option<zk::Stat>, AttemptError> {
    let found = session
        .ask(|client| async move {
            // Commit a write first, because our current server may not have seen the create yet.
            session.check_quorum(&client).await?;

            // Check ownership first. That needs no permission, whereas another client's node may be
            // unreadable.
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
            // The node may be ours, but we cannot check. Only ending the session is certain to
            // remove it.
            session.end(LostReason::SessionExpired);
            let node = format!("{}{node}", session.config.address.chroot());
            Err(refused(None, "READ", &node, error).into())
        }
    }
}
