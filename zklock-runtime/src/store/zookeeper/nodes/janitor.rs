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

use super::node::Node;
use crate::{
    backoff::Backoff,
    hold::Done,
    observe::log,
    store::{
        Deletes,
        zookeeper::{
            batch::{
                self,
                write::{Failure, Step, Write, Written},
            },
            errors::{AttemptError, ErrorClass, kind, undeletable},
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
}

impl Janitor {
    pub(crate) fn deletes(&self) -> Deletes {
        Deletes {
            pending: self.pending.load(Ordering::Acquire),
            retried: self.retries.load(Ordering::Relaxed),
            refused: self.refusals.load(Ordering::Relaxed),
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
    Job { session: session.clone(), node, removal, is_certain: true, done }.start();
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
    done: Option<Done>,
}

/// The outcome of one delete request.
enum Outcome {
    /// The node is gone, or its session has ended.
    Done,
    /// Retry immediately with a different request.
    Otherwise,
    Refused(zk::Error),
    /// The server throttled the request.
    NotDone,
    Unknown,
}

impl Job {
    /// Sends the first delete request. It usually succeeds, so a task is spawned only for retries
    /// and for old unfair lock nodes.
    fn start(mut self) {
        if matches!(self.removal, Removal::Unfair { .. }) && self.node.age() >= OLD {
            self.session.tasks.clone().spawn(self.see_through(Outcome::Otherwise));
            return;
        }
        let (write, is_risky) = self.write();
        let session = self.session.clone();
        batch::write(&session, None, write, is_risky, move |answer| match self.judge(answer) {
            Outcome::Done => {}
            outcome => {
                self.session.tasks.clone().spawn(self.see_through(outcome));
            }
        });
    }

    async fn see_through(mut self, mut outcome: Outcome) {
        // Back off up to several seconds, because a refusal rarely goes away quickly.
        let mut backoff =
            Backoff::new(Duration::from_millis(20), self.session.timeout.min(Duration::from_secs(5)));
        let mut complained = false;

        loop {
            match outcome {
                Outcome::Done => return,
                Outcome::Otherwise => {}
                Outcome::Refused(reason) => {
                    self.session.janitor.refusals.fetch_add(1, Ordering::Relaxed);
                    if !complained {
                        complained = true;
                        log!(error: node = &*self.node.path(), %reason, "a lock node cannot be deleted, so \
                            other processes cannot acquire the lock until this process's session ends; grant \
                            the DELETE permission on the parent node");
                    }

                    // An operator may now delete our node by hand, and the next holder would create
                    // its node at the same path. Later retries must therefore check that the node
                    // is still ours.
                    self.is_certain = false;

                    // Stop blocking the caller of `release` and our local waiters, since the delete
                    // may never succeed.
                    if let Some(done) = self.done.take() {
                        done.failed(undeletable(&self.node.path(), reason));
                    }
                    if let Removal::Unfair { going } = &mut self.removal {
                        *going = None;
                    }

                    self.pause(&mut backoff).await;
                }
                Outcome::NotDone => self.pause(&mut backoff).await,
                Outcome::Unknown => {
                    log!(debug: node = &*self.node.path(), "the reply to a delete request was lost; zklock \
                        keeps trying to remove the node");
                    self.pause(&mut backoff).await;
                }
            }

            outcome = self.attempt().await;
        }
    }

    async fn pause(&self, backoff: &mut Backoff) {
        backoff.pause().await;
        self.session.janitor.retries.fetch_add(1, Ordering::Relaxed);
    }

    async fn attempt(&mut self) -> Outcome {
        let is_gone = self.node.is_gone()
            || (matches!(self.removal, Removal::Unfair { .. }) && !self.is_ours().await.unwrap_or(false));
        if is_gone {
            return Outcome::Done;
        }
        let (write, is_risky) = self.write();
        let (sender, answered) = oneshot::channel();
        batch::write(&self.session, None, write, is_risky, move |answer| {
            let _ = sender.send(answer);
        });
        // The sender is dropped without a reply only if the I/O thread has stopped.
        answered.await.map_or(Outcome::Done, |answer| self.judge(answer))
    }

    /// Returns the next delete request, and whether that request is likely to fail.
    fn write(&self) -> (Write, bool) {
        let path = self.node.path();
        match &self.removal {
            Removal::Fair { directory: Some(directory), .. } => {
                (Write::DeleteLast { path, directory: directory.clone() }, true)
            }
            // If an earlier delete may already have removed the node, report this one as likely to
            // fail. It can then be sent separately, so that it does not abort other writes.
            Removal::Fair { directory: None, made_in, is_awaited } => {
                let (made_in, is_awaited) = (*made_in, *is_awaited);
                (Write::Delete { path, made_in, version: None, is_awaited }, !self.is_certain)
            }
            Removal::Unfair { .. } => {
                let version = self.is_certain.then_some(self.node.version);
                (Write::Delete { path, made_in: None, version, is_awaited: false }, !self.is_certain)
            }
        }
    }

    fn judge(&mut self, answer: Result<Written, Failure>) -> Outcome {
        let directory = match &mut self.removal {
            Removal::Fair { directory, .. } => directory.take(),
            Removal::Unfair { .. } => None,
        };

        let Err(Failure { step, error, .. }) = answer else { return Outcome::Done };
        match kind(&error) {
            ErrorClass::SessionOver => Outcome::Done,
            // The directory is no longer empty, or we may not delete it. Delete only the node, and
            // let the server remove the container later.
            ErrorClass::Refusal if step == Step::Directory => {
                if let Some(directory) = directory {
                    self.session.directories.mark_shared(&directory);
                }
                Outcome::Otherwise
            }
            ErrorClass::Refusal if error == zk::Error::NoNode => Outcome::Done,
            // Either the node is another holder's, or another client wrote to ours. Check which
            // before retrying.
            ErrorClass::Refusal if error == zk::Error::BadVersion => {
                self.is_certain = false;
                Outcome::Otherwise
            }
            ErrorClass::Refusal if error == zk::Error::Throttled => Outcome::NotDone,
            ErrorClass::Refusal => Outcome::Refused(error),
            ErrorClass::Unknown => {
                self.is_certain = false;
                Outcome::Unknown
            }
        }
    }

    /// Returns whether the node at this path is still the one that we created. If ours was deleted
    /// by hand, or by a request whose reply was lost, an unchecked delete would remove the next
    /// holder's node.
    async fn is_ours(&self) -> Result<bool, AttemptError> {
        let path = &*self.node.path();
        let is_certain = self.is_certain;
        let stat = self
            .session
            .ask(|client| async move {
                if !is_certain {
                    // Our current server may not have seen the earlier delete yet.
                    client.sync(path).await?;
                }
                client.check_stat(path).await
            })
            .await?;
        // Identify the node by its creation zxid instead of its owning session. This code also
        // deletes nodes that our requests accidentally created in another session.
        Ok(matches!(stat, Ok(Some(stat)) if stat.czxid == self.node.czxid))
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.session.janitor.pending.fetch_sub(1, Ordering::AcqRel);
        self.session.release_weight(&self.node);
    }
}
