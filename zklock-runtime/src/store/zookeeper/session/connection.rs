//! One connection to one server.
//!
//! The client library has a task for each client, which would reconnect by itself. We drop that
//! task as soon as its connection breaks, and [`reconnect`](super::reconnect) with a new client.

use std::{future::poll_fn, ops::Deref, pin::pin, sync::Arc, task::Poll};

use tokio::sync::{Notify, watch};
use zookeeper_client as zk;

use super::io::Tasks;
use crate::{background::clock::Tick, boxed::BoxFuture};

/// A client that never reconnects. Once its connection has ended, every request fails.
///
/// Dropping the last client of an open connection closes the session on the server.
///
/// In zookeeper-client 0.11.3, `StateReceiver::poll` fails a request whose task has been dropped,
/// and `serve_session` sends the request to close the session.
/// `sessions_are_closed_with_their_peers` in `store/zookeeper/tests/sessions.rs` tests the closing.
pub(crate) struct Connection {
    client: zk::Client,
    pub(crate) handle: ConnectionHandle,
}

impl Connection {
    /// Makes all paths relative to `chroot`. Returns `None` if `chroot` is not a valid path.
    pub(super) fn with_chroot(self, chroot: &str) -> Option<Self> {
        if chroot.is_empty() {
            return Some(self);
        }
        Some(Self { client: self.client.chroot(chroot).ok()?, handle: self.handle })
    }

    /// Wraps a watcher that a request on this connection has returned.
    pub(crate) fn wrap_watcher(&self, watcher: zk::OneshotWatcher) -> Watch {
        Watch { watcher, open: self.handle.open.clone() }
    }
}

impl Deref for Connection {
    type Target = zk::Client;

    fn deref(&self) -> &zk::Client {
        &self.client
    }
}

/// Observes or aborts a connection, without keeping its session open.
#[derive(Clone)]
pub(crate) struct ConnectionHandle {
    /// The `host:port` of the server.
    pub(crate) server: String,
    /// The time just before the connect request was sent.
    pub(super) asked: Tick,
    /// The sender of this channel is dropped when the connection ends. It never sends a value.
    open: watch::Receiver<()>,
    abort: Arc<Notify>,
    states: zk::StateWatcher,
}

impl ConnectionHandle {
    pub(super) fn is_open(&self) -> bool {
        self.open.has_changed().is_ok()
    }

    /// Waits until the connection has ended. Cancel-safe.
    pub(crate) async fn ended(&self) {
        let _ = self.open.clone().changed().await;
    }

    /// Returns whether the session was closed, expired or rejected on this connection.
    pub(super) fn has_session_ended(&self) -> bool {
        self.states.peek_state().is_terminated()
    }

    /// Ends the connection, and leaves the session alive on the servers.
    pub(super) async fn abort(&self) {
        self.abort.notify_one();
        self.ended().await;
    }
}

/// A connection that a server has accepted, but whose task does not run yet. Dropping this value
/// closes only the socket, so an attempt that loses a race cannot close the session.
pub(super) struct Accepted {
    pub(super) client: zk::Client,
    pub(super) task: BoxFuture<'static, ()>,
    pub(super) server: String,
    pub(super) asked: Tick,
}

impl Accepted {
    /// Runs the library's task on the I/O thread until the connection ends.
    pub(super) fn start(self, tasks: &Tasks) -> Connection {
        let Self { client, mut task, server, asked } = self;
        let (sender, open) = watch::channel(());
        let abort = Arc::new(Notify::new());
        let states = client.state_watcher();
        let handle = ConnectionHandle { server, asked, open, abort: abort.clone(), states: states.clone() };

        tasks.detach(async move {
            // This local is dropped before `task`, which `Watch::changed` relies on.
            let _open = sender;

            // The library needs more than one poll to open a socket, so it is stopped before it can
            // send another connect request.
            // In zookeeper-client 0.11.3, `serve_once` reports `Disconnected` before `start_once`
            // awaits the new socket.
            let serve = poll_fn(|context| match task.as_mut().poll(context) {
                Poll::Pending if states.peek_state() != zk::SessionState::Disconnected => Poll::Pending,
                _ => Poll::Ready(()),
            });

            tokio::select! {
                biased;
                () = serve => {}
                () = abort.notified() => {}
            }
        });

        Connection { client, handle }
    }
}

/// A one-shot watch, which lasts no longer than its connection.
pub(crate) struct Watch {
    watcher: zk::OneshotWatcher,
    open: watch::Receiver<()>,
}

impl Watch {
    /// Waits for an event on the node. Returns `EventType::Session` if the connection has ended, and
    /// the caller must then read the node again.
    ///
    /// Dropping the library's task wakes its watchers, which panic if they are polled afterwards.
    /// Poll this future only on the I/O thread, where that task cannot be dropped during a poll.
    ///
    /// In zookeeper-client 0.11.3, `OneshotReceiver::recv` unwraps the result of its channel.
    /// `a_waiter_whose_watch_is_lost_with_the_connection_still_wakes` in
    /// `store/zookeeper/tests/disconnects.rs` tests this.
    pub(crate) async fn changed(self) -> zk::EventType {
        let mut event = pin!(self.watcher.changed());
        poll_fn(|context| match self.open.has_changed() {
            Ok(_) => event.as_mut().poll(context).map(|event| event.event_type),
            Err(_) => Poll::Ready(zk::EventType::Session),
        })
        .await
    }
}
