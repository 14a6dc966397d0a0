//! Deletes our nodes, and retries until they are gone.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::sync::oneshot;
use zookeeper_client as zk;

use super::{exists::is_same_node, node::Node};
use crate::{
    background::clock::Tick,
    backoff::Backoff,
    hold::Done,
    observe::{Throttle, log},
    store::{
        Deletes,
        zookeeper::{
            batch::{
                self,
                write::{Failure, Write, WriteStep},
            },
            errors::{ErrorClass, kind, refused, undeletable},
            mutex::unfair::local_queue::Going,
            session::Session,
        },
    },
};

/// Counts a session's deletes. Each delete is retried until the node is gone or the session has
/// ended.
#[derive(Debug, Default)]
pub(crate) struct Janitor {
    pending: AtomicUsize,
    retries: AtomicU64,
    refusals: AtomicU64,
    /// A missing permission usually concerns many nodes, such as all those of a list.
    refusal_warning: Throttle,
}

impl Janitor {
    pub(crate) fn deletes(&self) -> Deletes {
        Deletes {
            pending: self.pending.load(Ordering::Acquire),
            retried: self.retries.load(Ordering::Relaxed),
            refused: self.refusals.load(Ordering::Relaxed),
            ..Deletes::default()
        }
    }
}

/// Counts as a pending delete until it is dropped, for a release that has not reached [`take_away`] yet.
pub(crate) struct PendingRelease(Arc<Session>);

impl PendingRelease {
    pub(crate) fn new(session: &Arc<Session>) -> Self {
        session.janitor.pending.fetch_add(1, Ordering::AcqRel);
        Self(session.clone())
    }
}

impl Drop for PendingRelease {
    fn drop(&mut self) {
        self.0.janitor.pending.fetch_sub(1, Ordering::AcqRel);
    }
}

/// How to delete a node, which depends on the kind of lock.
pub(crate) enum Removal {
    /// A node in a lock's queue, whose name no other client can reuse. If `directory` is set, that
    /// directory is deleted too if it becomes empty. `made_in` is the directory's creation zxid.
    /// `is_awaited` means that another session may be waiting for this delete.
    Fair { directory: Option<Arc<str>>, made_in: Option<i64>, is_awaited: bool },
    /// An unfair lock node, whose path the next holder reuses. Dropping `going` notifies the local
    /// waiters that the delete has finished.
    Unfair { going: Option<Going> },
}

/// Deletes a node of `session` in the background, retrying as needed. `done` is dropped when the
/// node is gone. If the server refuses, `done` reports the failure, because then only the end of the
/// session may remove the node.
pub(crate) fn take_away(session: &Arc<Session>, node: Arc<Node>, removal: Removal, done: Option<Done>) {
    if node.is_gone() {
        return session.release_weight(&node);
    }
    if done.is_none() {
        log!(debug: node = &*node.path(), "deleting an abandoned lock node");
    }
    session.janitor.pending.fetch_add(1, Ordering::AcqRel);
    Job { session: session.clone(), node, removal, is_certain: true, is_refused: false, done }.start();
}

/// If the node of an unfair lock is at least this old, we check that it is still ours before we
/// delete it.
///
/// An operator may have deleted our node by hand, so that another process now has a node at the
/// same path. Without the check, we would delete that node, its holder would delete the following
/// one, and so on. Two processes would hold the lock for as long as there are waiters.
///
/// For a node of this age the extra round trip costs little. A younger node is protected by its
/// version, because a waiter gives its new node a different version from the last one it saw.
pub(crate) const OLD: Duration = Duration::from_millis(20);

struct Job {
    session: Arc<Session>,
    node: Arc<Node>,
    removal: Removal,
    /// `true` while we can assume that the node at this path is ours. It becomes `false` when a
    /// delete is refused or its reply is lost, because another holder may then have created a new
    /// node at the same path.
    is_certain: bool,
    /// Whether a refusal has been logged.
    is_refused: bool,
    done: Option<Done>,
}

impl Job {
    /// Sends the first delete request. It usually succeeds, so a task is spawned only for retries
    /// and for old unfair lock nodes.
    fn start(self) {
        let session = self.session.clone();
        if self.is_unfair() && self.node.age() >= OLD {
            return session.tasks.spawn(self.see_through(None));
        }

        let (write, is_risky) = self.write();
        batch::write(&session, None, write, is_risky, move |answer| {
            if let Some(failure) = answer.err().filter(may_leave_node) {
                self.session.tasks.clone().spawn(self.see_through(Some(failure)));
            }
        });
    }

    /// Sends delete requests until the node is gone. `failure` is the result of an earlier request.
    async fn see_through(mut self, mut failure: Option<Failure>) {
        // Back off up to several seconds, because a refusal rarely goes away quickly.
        let mut backoff =
            Backoff::new(Duration::from_millis(20), self.session.timeout.min(Duration::from_secs(5)));

        loop {
            if failure.is_some_and(|failure| self.on_failure(failure)) {
                backoff.pause().await;
                self.session.janitor.retries.fetch_add(1, Ordering::Relaxed);
            }

            if self.node.is_gone() {
                return;
            }
            // If our node was deleted by hand, or by a request whose reply was lost, an unchecked delete
            // would remove the next holder's node. Our current server may not have seen that request yet.
            if self.is_unfair() {
                match is_same_node(&self.session, &self.node, !self.is_certain).await {
                    Ok(Ok(true)) => {}
                    Ok(Ok(false)) | Err(_) => return,
                    // The node exists, and may be ours or another holder's. See `unreadable`.
                    Ok(Err(reason)) => return self.fail_release(reason),
                }
            }

            let (write, is_risky) = self.write();
            let (sender, answered) = oneshot::channel();
            batch::write(&self.session, None, write, is_risky, move |answer| drop(sender.send(answer)));

            // The sender is dropped without a reply only if the I/O thread has stopped.
            failure = answered.await.ok().and_then(Result::err).filter(may_leave_node);
            if failure.is_none() {
                return;
            }
        }
    }

    /// Adapts the next request to a failure. Returns whether to pause before that request.
    fn on_failure(&mut self, Failure { step, error, .. }: Failure) -> bool {
        let directory = match &mut self.removal {
            Removal::Fair { directory, .. } => directory.take(),
            Removal::Unfair { .. } => None,
        };

        match error {
            error if kind(&error) == ErrorClass::Unknown => {
                log!(debug: node = &*self.node.path(), "the reply to a delete request was lost; zklock \
                    keeps trying to remove the node");
                self.is_certain = false;
                true
            }
            // The directory is no longer empty, or we may not delete it. Delete only the node, and
            // let the server remove the container later.
            _ if step == WriteStep::Directory => {
                if let Some(directory) = directory {
                    self.session.directories.mark_shared(&directory);
                }
                false
            }
            // Either the node is another holder's, or another client wrote to ours. Check which
            // before retrying.
            zk::Error::BadVersion => {
                self.is_certain = false;
                false
            }
            zk::Error::Throttled => true,
            reason => {
                self.on_refusal(reason);
                true
            }
        }
    }

    fn on_refusal(&mut self, reason: zk::Error) {
        self.session.janitor.refusals.fetch_add(1, Ordering::Relaxed);
        let is_first = !std::mem::replace(&mut self.is_refused, true);
        if is_first && self.session.janitor.refusal_warning.try_pass(Tick::now()) {
            log!(error: node = &*self.node.path(), %reason, "a lock node cannot be deleted, so other \
                processes cannot acquire the lock until this process's session ends; grant the DELETE \
                permission on the parent node. This is logged at most once a minute");
        }

        // An operator may now delete our node by hand, and the next holder would create its node at
        // the same path. Later retries must therefore check that the node is still ours.
        self.is_certain = false;

        // Stop blocking the caller of `release` and our local waiters, since the delete may never
        // succeed.
        if let Some(done) = self.done.take() {
            done.failed(undeletable(&self.node.path(), reason));
        }
        self.notify_local_waiters();
    }

    /// Gives up on a node that we may not read, which then stays until the session ends.
    fn fail_release(&mut self, reason: zk::Error) {
        if let Some(done) = self.done.take() {
            done.failed(refused(None, "READ", &self.node.path(), reason));
        }
    }

    fn notify_local_waiters(&mut self) {
        if let Removal::Unfair { going } = &mut self.removal {
            *going = None;
        }
    }

    fn is_unfair(&self) -> bool {
        matches!(self.removal, Removal::Unfair { .. })
    }

    /// Returns the next delete request, and whether that request is likely to fail.
    fn write(&self) -> (Write, bool) {
        let path = self.node.path();
        let write = match self.removal {
            Removal::Fair { directory: Some(ref directory), .. } => {
                return (Write::DeleteLast { path, directory: directory.clone() }, true);
            }
            Removal::Fair { made_in, is_awaited, .. } => {
                Write::Delete { path, made_in, version: None, is_awaited }
            }
            Removal::Unfair { .. } => {
                let version = self.is_certain.then_some(self.node.version);
                Write::Delete { path, made_in: None, version, is_awaited: false }
            }
        };
        // If an earlier delete may already have removed the node, report this one as likely to fail.
        // It can then be sent separately, so that it does not abort other writes.
        (write, !self.is_certain)
    }
}

/// Returns whether the node may still exist after a delete request has failed.
fn may_leave_node(Failure { step, error, .. }: &Failure) -> bool {
    let is_missing = *error == zk::Error::NoNode && *step != WriteStep::Directory;
    !is_missing && kind(error) != ErrorClass::SessionOver
}

impl Drop for Job {
    fn drop(&mut self) {
        self.session.janitor.pending.fetch_sub(1, Ordering::AcqRel);
        self.session.release_weight(&self.node);

        // Once `release` has returned, the caller's next request must not find this delete in flight.
        self.notify_local_waiters();
        if let Some(done) = self.done.take() {
            self.session.complete_release(done);
        }
    }
}
