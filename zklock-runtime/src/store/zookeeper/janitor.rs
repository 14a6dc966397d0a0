use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::sync::oneshot;
use tracing::{debug, error};
use zookeeper_client as zk;

use super::{
    answer::{Kind, Setback, kind},
    backoff::Backoff,
    group,
    local::Going,
    node::Node,
    session::Session,
    write::{Failure, Step, Write, Written},
};
use crate::{hold::Done, observe::tell, store::Deletes};

/// Counts the deletes that must happen: each is tried until the node is gone or its session is over.
#[derive(Debug, Default)]
pub(super) struct Janitor {
    pending: AtomicUsize,
    retries: AtomicU64,
    refusals: AtomicU64,
}

impl Janitor {
    pub(super) fn deletes(&self) -> Deletes {
        Deletes {
            pending: self.pending.load(Ordering::Acquire),
            retried: self.retries.load(Ordering::Relaxed),
            refused: self.refusals.load(Ordering::Relaxed),
        }
    }
}

/// What goes with the node, and what must be looked at first.
#[derive(Debug)]
pub(super) enum Removal {
    /// A node that nobody else can have by its name, in the directory that was made in this transaction; with it, if it is
    /// left empty. Another session may be waiting for it where it `is_awaited`.
    Fair { directory: Option<Arc<str>>, made_in: Option<i64>, is_awaited: bool },
    /// A node whose name is the next holder's too. Who waits for its end is told by the drop.
    Plain { going: Option<Going> },
}

/// Starts to take a node of `session` away and sees it through. `done` is dropped when it is gone, or when the
/// server refuses, since then only the end of the session will free it.
pub(super) fn take_away(session: &Arc<Session>, node: Arc<Node>, removal: Removal, done: Option<Done>) {
    if node.is_gone() {
        return session.is_deleted(&node);
    }
    if done.is_none() {
        tell(
            || debug!(target: "zklock", node = &*node.path(), "taking away a node that nobody wants any more"),
        );
    }
    session.janitor.pending.fetch_add(1, Ordering::AcqRel);
    Job { session: session.clone(), node, removal, is_certain: true, done }.start();
}

/// Somebody may delete a plain node by hand while it is held. Its holder's delete would then take the next holder's, whose own
/// would take that of the one after it, and so on: two would hold as long as there are enough who want to.
///
/// So one that stood for so long is looked at before it is deleted, which is little beside that. Of others the version
/// tells where the next holder has waited: a new one has another than the last that was seen.
pub(super) const OLD: Duration = Duration::from_millis(20);

struct Job {
    session: Arc<Session>,
    node: Arc<Node>,
    removal: Removal,
    /// No delete of this node has been sent whose answer was lost.
    is_certain: bool,
    done: Option<Done>,
}

/// What came of one try.
enum Outcome {
    /// The node is gone, or its session is over.
    Done,
    /// Try again at once, in another way.
    Otherwise,
    Refused(zk::Error),
    /// The server was too busy.
    NotDone,
    Unknown,
}

impl Job {
    /// The first try, for which no task is needed: most of them do it.
    fn start(mut self) {
        if matches!(self.removal, Removal::Plain { .. }) && self.node.age() >= OLD {
            self.session.tasks.clone().spawn(self.see_through(Outcome::Otherwise));
            return;
        }
        let (write, is_risky) = self.write();
        let session = self.session.clone();
        group::write(&session, write, is_risky, move |answer| match self.judge(answer) {
            Outcome::Done => {}
            outcome => {
                self.session.tasks.clone().spawn(self.see_through(outcome));
            }
        });
    }

    async fn see_through(mut self, mut outcome: Outcome) {
        // A refusal does not go away soon.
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
                        tell(|| {
                            error!(
                                target: "zklock", node = &*self.node.path(), %reason,
                                "a node of ours cannot be deleted, so its lock stays taken for all other processes until the \
                                 session ends; grant the right DELETE on the node above it"
                            );
                        });
                    }
                    // Somebody may take it away by hand, and the next holder's may have its name.
                    self.is_certain = false;
                    // Nor does anybody of ours wait for it.
                    self.done = None;
                    if let Removal::Plain { going } = &mut self.removal {
                        *going = None;
                    }
                    self.pause(&mut backoff).await;
                }
                Outcome::NotDone => self.pause(&mut backoff).await,
                Outcome::Unknown => {
                    tell(
                        || debug!(target: "zklock", node = &*self.node.path(), "the answer to a delete was lost"),
                    );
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
            || (matches!(self.removal, Removal::Plain { .. }) && !self.is_ours().await.unwrap_or(false));
        if is_gone {
            return Outcome::Done;
        }
        let (write, is_risky) = self.write();
        let (sender, answered) = oneshot::channel();
        group::write(&self.session, write, is_risky, move |answer| {
            let _ = sender.send(answer);
        });
        // Without an answer the engine has stopped.
        answered.await.map_or(Outcome::Done, |answer| self.judge(answer))
    }

    /// What is to be asked for, and whether it may well fail.
    fn write(&self) -> (Write, bool) {
        let path = self.node.path();
        match &self.removal {
            Removal::Fair { directory: Some(directory), .. } => {
                (Write::DeleteLast { path, directory: directory.clone() }, true)
            }
            // What may be gone already would spoil the request of others.
            Removal::Fair { directory: None, made_in, is_awaited } => {
                let (made_in, is_awaited) = (*made_in, *is_awaited);
                (Write::Delete { path, made_in, version: None, is_awaited }, !self.is_certain)
            }
            Removal::Plain { .. } => {
                let version = self.is_certain.then_some(self.node.version);
                (Write::Delete { path, made_in: None, version, is_awaited: false }, !self.is_certain)
            }
        }
    }

    fn judge(&mut self, answer: Result<Written, Failure>) -> Outcome {
        let directory = match &mut self.removal {
            Removal::Fair { directory, .. } => directory.take(),
            Removal::Plain { .. } => None,
        };
        let Err(Failure { step, error, .. }) = answer else { return Outcome::Done };
        match kind(&error) {
            Kind::SessionOver => Outcome::Done,
            // Not empty any more, or not ours to delete: the server sweeps it.
            Kind::Refusal if step == Step::Directory => {
                if let Some(directory) = directory {
                    self.session.directories.is_shared(&directory);
                }
                Outcome::Otherwise
            }
            Kind::Refusal if error == zk::Error::NoNode => Outcome::Done,
            // Another one's, or somebody has written to ours: to be looked at.
            Kind::Refusal if error == zk::Error::BadVersion => {
                self.is_certain = false;
                Outcome::Otherwise
            }
            Kind::Refusal if error == zk::Error::Throttled => Outcome::NotDone,
            Kind::Refusal => Outcome::Refused(error),
            Kind::Unknown => {
                self.is_certain = false;
                Outcome::Unknown
            }
        }
    }

    /// Whether the node is still the one that we created. A blind delete would take the next holder's, if somebody else has
    /// deleted ours, or if we have and only the answer was lost.
    async fn is_ours(&self) -> Result<bool, Setback> {
        let path = &*self.node.path();
        let is_certain = self.is_certain;
        let stat = self
            .session
            .ask(|client| async move {
                if !is_certain {
                    // The server that we are on now may not have heard of the first delete yet.
                    client.sync(path).await?;
                }
                client.check_stat(path).await
            })
            .await?;
        // By the transaction that made it, not by its owner: what is taken away may be another session's.
        Ok(matches!(stat, Ok(Some(stat)) if stat.czxid == self.node.czxid))
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.session.janitor.pending.fetch_sub(1, Ordering::AcqRel);
        self.session.is_deleted(&self.node);
    }
}
