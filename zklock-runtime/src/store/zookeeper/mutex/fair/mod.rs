//! The fair lock: a directory of ephemeral sequential nodes, in which the lowest number holds the
//! lock (G1, G9).
//!
//! [`create`] adds a contender's node, guided by the cache in [`directories`]. The session's
//! contenders in one directory form a [`queue`], whose decisions are made without I/O in [`order`]
//! and [`position`]. This file does the I/O for a waiter: it lists the directory and watches the
//! predecessor.

mod create;
pub(crate) mod directories;
pub(crate) mod order;
pub(crate) mod position;
pub(crate) mod queue;

use std::pin::Pin;

use futures_util::future::try_join_all;
use zookeeper_client as zk;

use self::{
    create::CreatedNode,
    order::{Ahead, Before, Theirs},
    position::{Position, is_in_order},
    queue::{QueueHandle, Status},
};
use crate::{
    background::clock::Tick,
    error::Error,
    observe::log,
    store::zookeeper::{
        call::{
            attempt::{Attempt, Awaiting},
            claim::Claimant,
        },
        errors::AttemptError,
        nodes::{
            node::Node,
            watches::{self, Own, WatchPriority, Watched},
        },
        session::Session,
    },
};

/// Waits in the queue of a fair lock until the lock has been sent to the caller. Dropping the
/// future removes the caller from the queue and deletes its node, even if the create request is
/// still in flight.
pub(crate) async fn acquire(attempt: &Attempt<'_>) -> Result<(), AttemptError> {
    loop {
        let (handle, node) = {
            let CreatedNode { own, queue, name, is_alone } = create::enter(attempt).await?;
            let node = own.node().clone();
            let claim = attempt.call.claim(name.uuid);
            // If the node is first, this grants the lock at once.
            (queue.enter(name.sequence, is_alone, Claimant { claim, own }), node)
        };
        if queue_up(attempt, &handle, &node).await? {
            return Ok(());
        }
        log!(debug: path = %attempt.path(), "another client deleted a waiter's node; the \
            waiter joins the queue again");
    }
}

/// Waits until the lock is granted. Returns `false` if our node was deleted first.
async fn queue_up(
    attempt: &Attempt<'_>,
    handle: &QueueHandle<Claimant>,
    node: &Node,
) -> Result<bool, AttemptError> {
    let since = Tick::now();
    let gone = watches::gone(attempt.session, node, since);
    let over = attempt.session.ended();
    tokio::pin!(gone, over);

    let mut ahead = Watched::default();
    let mut next = Watched::default();
    let mut own = Own::default();
    // A lagging server may omit our node from a listing. This flag records that we have already
    // listed again after a `sync`. Only then do we believe that the node is gone.
    let mut is_missed = false;

    loop {
        let before = match handle.status() {
            Status::Granted => return Ok(true),
            Status::Gone => return Ok(false),
            Status::Behind(before) => before,
        };
        is_missed &= before == Before::Missing;

        if let Some(approach) = &attempt.call.approach
            && let Some(is_next) = handle.is_next()
        {
            approach.send_if_modified(|was_next| std::mem::replace(was_next, is_next) != is_next);
        }

        match before {
            Before::Unknown if is_in_order(handle.sequence) => list_for_all(attempt, handle, false).await?,
            Before::Unknown => {
                if !locate_by_listing(attempt, handle, node).await? {
                    return Ok(withdraw_deleted(attempt, handle, node).await);
                }
            }
            // Our node was missing from a listing, but after a reconnect our server may simply not
            // have seen it yet. List again after a `sync`. Otherwise we could abandon a node that
            // exists, and queue a second one behind it.
            Before::Missing if !is_missed => {
                is_missed = true;
                list_for_all(attempt, handle, true).await?;
            }
            Before::Missing => return Ok(withdraw_deleted(attempt, handle, node).await),
            Before::Unconfirmed => {
                // The server may have expired the session. Wait until the lease is valid again,
                // then list the directory again.
                attempt.set_stage(Awaiting::Asking);
                attempt.session.stands().await?;
                handle.set_before(Before::Unknown);
            }
            Before::Ours(_) => {
                attempt.must_wait(None)?;
                attempt.set_stage(Awaiting::Queueing);

                // The node ahead of us now belongs to our own session, so drop the watches on other
                // nodes. A semaphore limits the watches per session, and an unused watch that is
                // queued for a permit would block other waiters.
                (ahead, next) = Default::default();

                tokio::select! {
                    () = handle.changed() => {}
                    () = &mut over => return Err(AttemptError::SessionOver),
                    is_gone = own_node_deleted(&mut own, gone.as_mut()) => if is_gone {
                        return Ok(withdraw_deleted(attempt, handle, node).await);
                    },
                }
            }
            Before::Theirs(theirs) => {
                attempt.must_wait(None)?;

                // Watch three nodes: our predecessor, the node ahead of that one, and our own. The
                // requests run concurrently, so they take one round trip.
                let (next_stands, ahead_stands, ()) = tokio::try_join!(
                    next.ensure_watch(attempt, Some(&theirs.name), WatchPriority::First),
                    ahead.ensure_watch(attempt, theirs.ahead(), WatchPriority::Later),
                    own.watch(attempt.session, node),
                )?;

                if own.is_watched() {
                    // Our node now has its own watch, so we stop polling the `gone` future. That
                    // future may be queued for a semaphore permit, where it would block other
                    // waiters. Replace it with one that has not started.
                    gone.set(watches::gone(attempt.session, node, since));
                }

                if !next_stands {
                    settle(attempt, handle, node, &theirs, &mut own).await?;
                    continue;
                }
                if !ahead_stands {
                    handle.moves_up(theirs);
                    continue;
                }

                attempt.set_stage(Awaiting::Queueing);
                tokio::select! {
                    // If several nodes are deleted together, handle them in the order of the
                    // branches below. In particular, handle the node two places ahead before our
                    // direct predecessor. We then know that the predecessor was first, and need not
                    // list the directory again.
                    biased;
                    is_gone = own_node_deleted(&mut own, gone.as_mut()) => if is_gone {
                        return Ok(withdraw_deleted(attempt, handle, node).await);
                    },
                    event = ahead.changed() => match event {
                        zk::EventType::NodeDeleted => handle.moves_up(theirs),
                        _ => handle.set_before(Before::Unknown),
                    },
                    event = next.changed() => match event {
                        zk::EventType::NodeDeleted => settle(attempt, handle, node, &theirs, &mut own).await?,
                        _ => handle.set_before(Before::Unknown),
                    },
                    () = handle.changed() => {}
                    () = &mut over => return Err(AttemptError::SessionOver),
                }
            }
        }
    }
}

/// Waits for an event on our own node. Returns `true` if the node was deleted, and `false` if its
/// watch was lost. If the node has no watch, this awaits the `gone` future instead.
async fn own_node_deleted(own: &mut Own, gone: Pin<&mut impl Future<Output = ()>>) -> bool {
    if own.is_watched() {
        return own.gone().await;
    }
    gone.await;
    true
}

/// Removes a caller from the in-memory queue because its node was deleted. Returns `true` if the
/// lock had already been granted to that caller.
async fn withdraw_deleted(attempt: &Attempt<'_>, handle: &QueueHandle<Claimant>, node: &Node) -> bool {
    attempt.session.on_node_deleted(node);
    !handle.on_node_deleted().await
}

/// Handles the deletion of our predecessor's node. If the predecessor was first in the queue and
/// our node still exists, we are now first, because new nodes can only be added behind ours.
/// Otherwise we must list the directory again.
async fn settle(
    attempt: &Attempt<'_>,
    handle: &QueueHandle<Claimant>,
    node: &Node,
    theirs: &Theirs,
    own: &mut Own,
) -> Result<(), AttemptError> {
    if theirs.is_first() && own.stood(attempt.session, node).await? {
        handle.mark_first();
    } else {
        handle.set_before(Before::Unknown);
    }
    Ok(())
}

async fn list_for_all(
    attempt: &Attempt<'_>,
    handle: &QueueHandle<Claimant>,
    synced: bool,
) -> Result<(), AttemptError> {
    attempt.set_stage(Awaiting::Asking);
    handle.queue.list_for_all(synced, || attempt.session.children(attempt.path(), synced)).await
}

/// Finds our node's position in the queue after the server's sequence counter has overflowed.
/// Returns `false` if the node is gone.
async fn locate_by_listing(
    attempt: &Attempt<'_>,
    handle: &QueueHandle<Claimant>,
    node: &Node,
) -> Result<bool, AttemptError> {
    attempt.set_stage(Awaiting::Asking);

    let Some(name) = node.name else { return Ok(false) };
    let name = name.to_string();

    // A lagging server may omit our node, so list again after a `sync` before giving the node up.
    for synced in [false, true] {
        let children = attempt.session.children(attempt.path(), synced).await?;
        if !children.contains(&name) {
            continue;
        }

        let contenders = transactions(attempt.session, attempt.node(), &children).await?;
        match position::by_transaction(&contenders, &name) {
            Position::First => {
                handle.mark_first();
                return Ok(true);
            }
            Position::Behind(before) => {
                handle.set_before(Before::Theirs(Theirs { name: before.into(), ahead: Ahead::Unknown }));
                return Ok(true);
            }
            Position::Missing => {}
        }
    }

    Ok(false)
}

/// Returns the name and creation zxid of each queue node in `children`. Nodes that have been
/// deleted since the listing are omitted.
async fn transactions(
    session: &Session,
    directory: &str,
    children: &[String],
) -> Result<Vec<(String, i64)>, AttemptError> {
    let mut contenders = Vec::new();
    // Work in chunks, so that a long queue does not flood the connection.
    for names in position::in_order(children).chunks(200) {
        let stats = session
            .ask(|client| async move {
                // The ZooKeeper client sends a request as soon as its future is created. Creating
                // all futures before awaiting any makes the whole chunk take one round trip.
                // zookeeper-client 0.11.3 promises this in the documentation of `Client`.
                try_join_all(names.iter().map(|name| client.check_stat(&format!("{directory}/{name}")))).await
            })
            .await?
            .map_err(|error| Error::backend(None, error))?;

        let found =
            names.iter().zip(stats).filter_map(|(name, stat)| Some(((*name).to_owned(), stat?.czxid)));
        contenders.extend(found);
    }

    Ok(contenders)
}
